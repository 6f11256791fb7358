# Procedures are in docs/deploy/helm.md of Quorate's source tree.

# Number of members. Use an odd number; 0 stops the cluster and keeps its membership.
replicaCount: 3

image:
  # No image is published yet: push one to your registry, or load it into the nodes.
  repository: quorate
  # Defaults to the chart's appVersion.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# These four cannot change after the installation.
nameOverride: ""
fullnameOverride: ""
extraSelectorLabels: {}
clusterDomain: cluster.local

auth:
  # Enables authentication before the first client is served.
  enabled: true
  # Initial password of the user root. Generated if this and existingSecret are empty.
  rootPassword: ""
  existingSecret: ""
  passwordKey: root-password
  # Signed tokens (RS256) instead of simple tokens.
  jwt:
    enabled: false
    # Secret with an RSA private key in jwt-token.pem. Generated if empty.
    existingSecret: ""
    ttl: 10m

# Each side uses existingSecret, cert-manager, or else a generated ten-year certificate.
tls:
  client:
    # If unset, a new release with a password uses TLS, and an existing release keeps its TLS.
    # Otherwise a password requires this value, also in a subchart and under `helm template`.
    # enabled: true
    # Accepts only clients with a certificate from the CA.
    requireCertificate: false
    existingSecret: ""
    # Key names in the Secret. Set ca to "" for a public CA.
    keys: {cert: tls.crt, key: tls.key, ca: ca.crt}
    certManager:
      enabled: false
      # If empty, the chart creates a CA and an Issuer for this side.
      issuerRef: {}
    extraDnsNames: []
  peer:
    # Mutual TLS between members. Cannot change after the installation.
    enabled: true
    # Self-signed certificates, which encrypt but do not authenticate. For adopted clusters.
    autoTLS: false
    existingSecret: ""
    keys: {cert: tls.crt, key: tls.key, ca: ca.crt}
    certManager:
      enabled: false
      issuerRef: {}

# The volume claim template. Only its size can change later, as docs/deploy/helm.md describes.
persistence:
  # Must be true.
  enabled: true
  size: 8Gi
  # Empty selects the default class, and "-" no class.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  labels: {}
  annotations: {}
  selector: {}

# Continuous backups are on if url or existingClaim is set.
backup:
  # s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH
  url: ""
  # Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # ReadWriteMany claim, mounted at /backups. url then defaults to file:///backups/FULLNAME.
  existingClaim: ""
  # age public keys to encrypt to.
  recipients: []
  # Restores the newest backup if all volumes are empty. Otherwise the members wait.
  restore: false
  # Secret with the age secret key in key.txt. Only restores and recoveries need it.
  identitySecret: ""

# Runs `quorate recover` in an init container, as an alternative to `kubectl exec`.
recovery:
  # The value that `quorate recover --dry-run` prints on the surviving member.
  state: ""
  # Further flags, such as --skip-backups.
  extraArgs: []

adoption:
  # Settings of a Bitnami release that its adoption may drop, named as in the error message.
  discard: []

# Converts the volumes to etcd's format, and runs `etcd` from this image instead of Quorate.
rollbackToEtcd:
  image: ""
  # The etcd release in the image, such as "3.6".
  version: ""

# Further server options by flag name, such as quota-backend-bytes.
config:
  auto-compaction-retention: 24h

service:
  type: ClusterIP
  port: 2379
  annotations: {}
  # Fields of the Service. Empty ones are omitted.
  loadBalancerSourceRanges: []
  loadBalancerIP: ""
  loadBalancerClass: ""
  externalIPs: []
  externalTrafficPolicy: ""
  sessionAffinity: ""
  sessionAffinityConfig: {}

# Only members may reach the peer port.
networkPolicy:
  enabled: true
  # NetworkPolicy peers that may reach the client port and the metrics port. [] admits everything.
  # If unset, a new release admits only its namespace, and an existing policy keeps its peers.
  # `helm template` sees neither, so it admits everything. In other cases, both values are required.
  # clientsFrom: [{podSelector: {}}]
  # metricsFrom: [{podSelector: {}}]
  # Members need each other, DNS, the API server and the backup repository. The default allows all.
  egress: [{}]

metrics:
  serviceMonitor:
    enabled: false
    interval: 30s
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
    # Names of alerts to omit.
    disabled: []
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard:
    enabled: false
    labels: {grafana_dashboard: "1"}

# A member sizes its caches and limits its clients according to the memory limit.
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 1Gi}

# Allows an hour for opening or migrating the data.
startupProbe: {periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 3600}
livenessProbe: {periodSeconds: 10, timeoutSeconds: 10, failureThreshold: 6}
# The delay holds a rollout until DNS caches have dropped the pod's previous address.
# It applies only to a pod that starts while the others have a quorum.
readinessProbe: {initialDelaySeconds: 30, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 3}
# During a scale-down, a member waits up to 60 seconds for its removal.
terminationGracePeriodSeconds: 120

podDisruptionBudget:
  enabled: true

# soft prefers separate nodes, and hard requires them. Both prefer separate zones.
# affinity.podAntiAffinity overrides this.
podAntiAffinity: soft
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

serviceAccount:
  create: true
  # Defaults to the full name.
  name: ""
  annotations: {}

podLabels: {}
podAnnotations: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
