{{- if .Values.chaos.enabled }}
{{- $chaos := .Values.chaos }}
{{- $job := dict "root" $ "role" "chaos" }}
{{- $name := include "quorate.name" $job }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" $job | nindent 2 }}
data:
  chaos.toml: |
    observers = [
    {{- range $id := list 1 2 3 }}
      "{{ include "quorate.host" (dict "root" $ "role" "observer" "id" $id) }}:7101",
    {{- end }}
    ]
    library = "/var/lib/quorate-chaos/drills"
    signing_key = "/var/lib/quorate-chaos/signing.key"
    {{- with $chaos.webhook }}
    webhook = {{ quote . }}
    {{- end }}

    [schedule]
    timezone = {{ quote $chaos.timeZone }}
    window = { days = {{ toJson $chaos.window.days }}, from = "{{ $chaos.window.from }}", to = "{{ $chaos.window.to }}" }

    [commands]
    # The kill ends the container, and with it the exec session (status 137).
    kill = "kubectl exec {name} -- pkill -KILL -x quorate || test $? -eq 137"
    # The kubelet restarts the container.
    start = "kubectl wait --for=condition=Ready pod/{name} --timeout=4m"
    pause = "kubectl exec {name} -- pkill -STOP -x quorate"
    resume = "kubectl exec {name} -- pkill -CONT -x quorate"
    timeout = "5m"
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "quorate.metadata" $job | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "quorate.metadata" $job | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [pods/exec]
    verbs: [create, get]
    resourceNames:
      {{- range $role := list "observer" "node" }}
      {{- $set := dict "root" $ "role" $role }}
      {{- range $id := include "quorate.ids" $set | splitList " " }}
      - {{ include "quorate.name" $set }}-{{ $id }}
      {{- end }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "quorate.metadata" $job | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }
---
# Holds the reports, the signing key and the undo journal.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "quorate.metadata" $job | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "quorate.claim" $chaos.storage | nindent 2 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "quorate.metadata" $job | nindent 2 }}
spec:
  schedule: {{ quote $chaos.schedule }}
  timeZone: {{ quote $chaos.timeZone }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 14400
  jobTemplate:
    spec:
      # A failed drill needs a person, not a retry.
      backoffLimit: 0
      template:
        metadata:
          labels:
            {{- include "quorate.selector" $job | nindent 12 }}
        spec:
          serviceAccountName: {{ $name }}
          restartPolicy: Never
          # On SIGTERM the job undoes its fault.
          terminationGracePeriodSeconds: 360
          enableServiceLinks: false
          securityContext:
            {{- include "quorate.podSecurity" $ | nindent 12 }}
          imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
          containers:
            - name: chaos
              image: "{{ $chaos.image.repository }}:{{ $chaos.image.tag | default .Chart.AppVersion }}"
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command: [quorate, chaos, weekly, --config, /etc/quorate/chaos.toml]
              env:
                - { name: QUORATE_PROFILE, value: /etc/quorate-chaos/profile.toml }
                # kubectl keeps a cache there.
                - { name: HOME, value: /tmp }
              securityContext:
                {{- include "quorate.containerSecurity" $ | nindent 16 }}
              volumeMounts:
                - { name: credentials, mountPath: /etc/quorate-chaos, readOnly: true }
                - { name: config, mountPath: /etc/quorate, readOnly: true }
                - { name: state, mountPath: /var/lib/quorate-chaos }
                - { name: tmp, mountPath: /tmp }
          volumes:
            - name: credentials
              secret:
                secretName: {{ $name }}
                # 0440
                defaultMode: 288
            - name: config
              configMap:
                name: {{ $name }}
            - name: state
              persistentVolumeClaim:
                claimName: {{ $name }}
            - name: tmp
              emptyDir: {}
{{- end }}
