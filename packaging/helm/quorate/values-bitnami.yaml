# Adopts a release of Bitnami's etcd chart in place. Read "Adopt a Bitnami release" in docs/deploy/helm.md
# first: a rollback needs a preparatory step.
nameOverride: etcd
extraSelectorLabels:
  app.kubernetes.io/component: etcd
auth:
  passwordKey: etcd-root-password
  jwt:
    enabled: true
tls:
  peer:
    enabled: false
config:
  auto-compaction-retention: "0"
podSecurityContext:
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001
