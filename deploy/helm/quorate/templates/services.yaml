{{- range $role := list "observer" "node" }}
{{- $set := dict "root" $ "role" $role }}
{{- $isNode := eq $role "node" }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" $set | nindent 2 }}
spec:
  clusterIP: None
  # The processes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" $set | nindent 4 }}
  ports:
    - { name: client, port: {{ ternary 7301 7101 $isNode }} }
    - { name: peer, port: {{ ternary 7401 7201 $isNode }} }
    - { name: metrics, port: {{ ternary 9301 9101 $isNode }} }
    {{- if not $isNode }}
    - { name: console, port: 8101 }
    {{- end }}
    {{- if and $isNode $.Values.kafka }}
    - { name: kafka, port: 9092 }
    {{- end }}
{{- end }}
