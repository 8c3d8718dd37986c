{{/* Most take a dict: `root` is the top-level context, `role` is "observer" or "node", and `id` counts from 1. */}}

{{/*
A StatefulSet creates no pod if its name has more than 52 characters, and "-observer" takes 9. The name of a Service
starts with a letter and has no dot.
*/}}
{{- define "quorate.name" -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,42}$" .root.Release.Name) }}
{{- fail "the release name must start with a letter, and have at most 43 lower-case letters, digits and hyphens" }}
{{- end -}}
{{ .root.Release.Name }}-{{ .role }}
{{- end }}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ quote .root.Release.Name }}
app.kubernetes.io/component: {{ .role }}
{{- end }}

{{- define "quorate.metadata" -}}
name: {{ include "quorate.name" . }}
namespace: {{ quote .root.Release.Namespace }}
labels:
  {{- include "quorate.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .root.Release.Service }}
{{- end }}

{{/* The IDs of a role's processes, separated by spaces. */}}
{{- define "quorate.ids" -}}
{{ seq (ternary 3 (int .root.Values.node.replicas) (eq .role "observer")) }}
{{- end }}

{{/* The DNS name of a pod, which its certificate must cover. */}}
{{- define "quorate.host" -}}
{{ include "quorate.name" . }}-{{ .id }}.{{ include "quorate.name" . }}.{{ .root.Release.Namespace }}.svc
{{- end }}

{{/* Takes the value `storage`. */}}
{{- define "quorate.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
{{- end }}

{{/* Takes a quantity such as 250m or 2Gi, and gives it without a unit. */}}
{{- define "quorate.amount" -}}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) }}
{{- $decimal := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 }}
{{- $binary := dict "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- mulf (trimSuffix $unit (toString .)) (get (merge $decimal $binary) $unit) }}
{{- end }}

{{/* The checks that the schema cannot express. Takes the values of a role. */}}
{{- define "quorate.checkAmounts" -}}
{{- range $name, $limit := (.resources).limits }}
{{- $request := get ($.resources.requests | default dict) $name | default 0 }}
{{- if gt (float64 (include "quorate.amount" $request)) (float64 (include "quorate.amount" $limit)) }}
{{- fail (printf "resources: the request for %s (%v) is above its limit (%v)" $name $request $limit) }}
{{- end }}
{{- end }}
{{- with (.walStorage).size }}
{{- if lt (float64 (include "quorate.amount" .)) (float64 (include "quorate.amount" "6Gi")) }}
{{- fail "node.walStorage.size must be at least 6Gi" }}
{{- end }}
{{- end }}
{{- end }}

{{- define "quorate.podSecurity" -}}
runAsNonRoot: true
{{- range $name, $id := .Values.podSecurityContext }}
{{ $name }}: {{ int64 $id }}
{{- end }}
fsGroupChangePolicy: OnRootMismatch
seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "quorate.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: { drop: [ALL] }
{{- end }}

{{/* The configuration file of one process. */}}
{{- define "quorate.config" -}}
{{- $values := .root.Values -}}
{{- $host := include "quorate.host" . -}}
cluster_id = "{{ required "set clusterId to the ID that `quorate cluster init` printed" $values.clusterId }}"
node_id = {{ .id }}
name = "{{ include "quorate.name" . }}-{{ .id }}"
data_dir = "/var/lib/quorate/data"
log_format = "{{ $values.logFormat }}"
{{- if eq .role "observer" }}
listen = "0.0.0.0:7101"
peer_listen = "0.0.0.0:7201"
metrics_listen = "0.0.0.0:9101"
console_listen = "0.0.0.0:8101"
initial_admin = "admin"
{{- else }}
listen = "0.0.0.0:7301"
advertise = "{{ $host }}:7301"
peer_listen = "0.0.0.0:7401"
peer_advertise = "{{ $host }}:7401"
metrics_listen = "0.0.0.0:9301"
{{- if $values.kafka }}
kafka.listen = "0.0.0.0:9092"
kafka.advertise = "{{ $host }}:9092"
{{- end }}
{{- with $values.objectStore.url }}
object_store_url = {{ quote . }}
{{- end }}
{{- if $values.node.walStorage.size }}
wal_dir = "/var/lib/quorate-log/wal"
{{- end }}
{{- end }}
observers = [
{{- range $id := list 1 2 3 }}
{{- $observer := dict "root" $.root "role" "observer" "id" $id }}
{{- $host := include "quorate.host" $observer }}
{{- if eq $.role "observer" }}
  { id = {{ $id }}, name = "{{ include "quorate.name" $observer }}-{{ $id }}", address = "{{ $host }}:7101", peer_address = "{{ $host }}:7201" },
{{- else }}
  { id = {{ $id }}, address = "{{ $host }}:7101" },
{{- end }}
{{- end }}
]
{{- with (get $values .role).settings }}
{{ trim . }}
{{- end }}
[tls]
cert_file = "/etc/quorate-tls/{{ .role }}-{{ .id }}/cert.pem"
key_file = "/etc/quorate-tls/{{ .role }}-{{ .id }}/key.pem"
ca_file = "/etc/quorate-tls/{{ .role }}-{{ .id }}/ca.pem"
{{- end }}
