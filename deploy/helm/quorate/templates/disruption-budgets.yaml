{{- range $role := list "observer" "node" }}
{{- $set := dict "root" $ "role" $role }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quorate.metadata" $set | nindent 2 }}
spec:
  # Any two pods of a role may be the majority of a Raft group.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quorate.selector" $set | nindent 6 }}
{{- end }}
