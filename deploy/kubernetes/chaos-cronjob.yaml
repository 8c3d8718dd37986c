# The weekly chaos job. Apply it in the cluster's namespace, after:
#   kubectl create configmap quorate-chaos --from-file=chaos.toml
#   quorate cert issue --ca CA_DIR --user chaos --out chaos
#   kubectl create secret generic quorate-chaos --from-file=chaos
# docs/operations/chaos.md lists the rights of the user `chaos`. For a cluster without TLS, remove the variable
# QUORATE_PROFILE and the volume `credentials`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: quorate-chaos
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: quorate-chaos
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [pods/exec]
    verbs: [create, get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: quorate-chaos
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: quorate-chaos
subjects:
  - kind: ServiceAccount
    name: quorate-chaos
---
# Holds the reports, the signing key and the undo journal.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: quorate-chaos
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: quorate-chaos
spec:
  # Shortly before the window in chaos.toml opens.
  schedule: "55 0 * * 0"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 14400
  jobTemplate:
    spec:
      # A failed drill needs a person, not a retry.
      backoffLimit: 0
      template:
        spec:
          serviceAccountName: quorate-chaos
          restartPolicy: Never
          # On SIGTERM the job undoes its fault.
          terminationGracePeriodSeconds: 360
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            fsGroup: 10001
          containers:
            - name: chaos
              # Your own image, with quorate, kubectl, sh, curl and tzdata.
              image: quorate-chaos:0.1.0
              command: [quorate, chaos, weekly, --config, /etc/quorate/chaos.toml]
              env:
                - name: QUORATE_PROFILE
                  value: /etc/quorate-chaos/profile.toml
              volumeMounts:
                - name: credentials
                  mountPath: /etc/quorate-chaos
                  readOnly: true
                - name: config
                  mountPath: /etc/quorate
                - name: state
                  mountPath: /var/lib/quorate-chaos
          volumes:
            - name: credentials
              secret:
                secretName: quorate-chaos
                defaultMode: 0440
            - name: config
              configMap:
                name: quorate-chaos
            - name: state
              persistentVolumeClaim:
                claimName: quorate-chaos
