{{- range $role := list "observer" "node" }}
{{- $set := dict "root" $ "role" $role }}
{{- $name := include "quorate.name" $set }}
{{- $ids := include "quorate.ids" $set | splitList " " }}
{{- $values := get $.Values $role }}
{{- $isNode := eq $role "node" }}
{{- $hasWalVolume := and $isNode $.Values.node.walStorage.size }}
{{- include "quorate.checkAmounts" $values }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorate.metadata" $set | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ len $ids }}
  ordinals:
    start: 1
  # An observer is not ready without a second one. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # A restarted data node takes no handoff for 30 s, so the next one must wait before it drains.
  minReadySeconds: {{ ternary 45 10 $isNode }}
  selector:
    matchLabels:
      {{- include "quorate.selector" $set | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.selector" $set | nindent 8 }}
      annotations:
        # A process reads its configuration once, so a change must restart it.
        checksum/config: {{ include "quorate.config" (dict "root" $ "role" $role "id" 1) | sha256sum }}
        {{- with $values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # On SIGTERM, a data node drains itself: it hands off its leaders and groups for up to 20 s (drain_timeout_ms).
      terminationGracePeriodSeconds: 60
      # Otherwise Quorate would be process 1, which the chaos job cannot kill from inside the container.
      shareProcessNamespace: true
      {{- if and $isNode $.Values.objectStore.serviceAccountName }}
      serviceAccountName: {{ quote $.Values.objectStore.serviceAccountName }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        {{- include "quorate.podSecurity" $ | nindent 8 }}
      imagePullSecrets: {{ toJson $.Values.imagePullSecrets }}
      nodeSelector: {{ toJson $values.nodeSelector }}
      tolerations: {{ toJson $values.tolerations }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "quorate.selector" $set | nindent 18 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "quorate.selector" $set | nindent 14 }}
      containers:
        - name: quorate
          image: "{{ $.Values.image.repository }}:{{ coalesce $values.imageTag $.Values.image.tag $.Chart.AppVersion }}"
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command: [quorate, {{ ternary "server" "observer" $isNode }}, --config, /etc/quorate/$(POD_NAME).toml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
          {{- if and $isNode $.Values.objectStore.credentialsSecret }}
          # Missing credentials must stop only the uploads, not the pod.
          envFrom:
            - secretRef: { name: {{ quote $.Values.objectStore.credentialsSecret }}, optional: true }
          {{- end }}
          ports:
            - { name: client, containerPort: {{ ternary 7301 7101 $isNode }} }
            - { name: peer, containerPort: {{ ternary 7401 7201 $isNode }} }
            - { name: metrics, containerPort: {{ ternary 9301 9101 $isNode }} }
            {{- if not $isNode }}
            - { name: console, containerPort: 8101 }
            {{- end }}
            {{- if and $isNode $.Values.kafka }}
            - { name: kafka, containerPort: 9092 }
            {{- end }}
          # The first start preallocates the WAL, and later ones replay it. Allow 10 min.
          startupProbe:
            httpGet: { scheme: HTTPS, port: metrics, path: /livez }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: { scheme: HTTPS, port: metrics, path: /livez }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { scheme: HTTPS, port: metrics, path: /readyz }
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson $values.resources }}
          securityContext:
            {{- include "quorate.containerSecurity" $ | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/quorate, readOnly: true }
            # A mount with a subPath would not receive renewed certificates.
            - { name: tls, mountPath: /etc/quorate-tls, readOnly: true }
            - { name: data, mountPath: /var/lib/quorate }
            {{- if $hasWalVolume }}
            - { name: wal, mountPath: /var/lib/quorate-log }
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}
        - name: tls
          projected:
            # 0440
            defaultMode: 288
            sources:
              {{- range $id := $ids }}
              - secret:
                  name: {{ $name }}-{{ $id }}
                  items:
                    {{- range $file := list "cert.pem" "key.pem" "ca.pem" }}
                    - { key: {{ $file }}, path: {{ $role }}-{{ $id }}/{{ $file }} }
                    {{- end }}
              {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "quorate.claim" $values.storage | nindent 8 }}
    {{- if $hasWalVolume }}
    - metadata:
        name: wal
      spec:
        {{- include "quorate.claim" $values.walStorage | nindent 8 }}
    {{- end }}
{{- end }}
