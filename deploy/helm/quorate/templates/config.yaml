{{- range $role := list "observer" "node" }}
{{- $set := dict "root" $ "role" $role }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" $set | nindent 2 }}
data:
  {{- range $id := include "quorate.ids" $set | splitList " " }}
  {{ include "quorate.name" $set }}-{{ $id }}.toml: |
    {{- include "quorate.config" (dict "root" $ "role" $role "id" $id) | nindent 4 }}
  {{- end }}
{{- end }}
