# The kinds of objects that an adoption compares.
kinds:
  v1: [Service, ServiceAccount, ConfigMap, Secret]
  apps/v1: [StatefulSet, Deployment]
  batch/v1: [CronJob]
  policy/v1: [PodDisruptionBudget]
  networking.k8s.io/v1: [NetworkPolicy, Ingress]
  rbac.authorization.k8s.io/v1: [Role, RoleBinding]
  monitoring.coreos.com/v1: [PodMonitor, ServiceMonitor, PrometheusRule]
  cert-manager.io/v1: [Certificate, Issuer]

# Bitnami's volumes, and their names in this chart.
volumes: {etcd-jwt-token: jwt, etcd-client-certs: client, etcd-peer-certs: peer}

# The fields that an adoption may drop or change, as regular expressions for KIND/NAME.PATH=VALUE.
# Any other difference stops it.
harmless:
  # Bookkeeping of Helm, kubectl and controllers.
  - '\.metadata\.labels\.(helm\.sh/chart|app\.kubernetes\.io/(version|managed-by))='
  - '\.metadata\.annotations\.(meta\.helm\.sh|kubectl\.kubernetes\.io|checksum)/'
  - '\.metadata\.annotations\.(cloud\.google\.com/neg|service\.alpha\.kubernetes\.io/tolerate-unready-endpoints)='

  # The API server keeps what it has allocated.
  - '^Service/.*\.(clusterIPs?|ipFamilies|nodePort|healthCheckNodePort)='
  # Defaults of the API server.
  - '\.(protocol=TCP|sessionAffinity=None|ipFamilyPolicy=SingleStack|(in|ex)ternalTrafficPolicy=Cluster)$'
  - '\.(allocateLoadBalancerNodePorts=true|revisionHistoryLimit=10|when(Deleted|Scaled)=Retain)$'
  - '\.(dnsPolicy=ClusterFirst|restartPolicy=Always|schedulerName=default-scheduler|defaultMode=420)$'
  - '\.(volumeMode=Filesystem|apiVersion=v1|privileged=false|terminationGracePeriodSeconds=30)$'
  - '\.(rollingUpdate\.maxUnavailable=1|serviceAccountName=default)$'
  - '\.(terminationMessagePath|terminationMessagePolicy|serviceAccount)='
  - '-headless\.spec\.type=ClusterIP$'

  # Members use the headless Service, and read their replica count with a token.
  - '^Service/.*\.ports\.peer\.'
  - '\.automountServiceAccountToken=false$'
  # The chart's defaults serve the same purpose as these defaults of Bitnami.
  - '^PodDisruptionBudget/.*\.minAvailable=51%$'
  - '\.podAntiAffinity\.preferred\w+=\[\{"podAffinityTerm":\{"labelSelector":\{"matchLabels":\{[^{}]*\}\},[^{}]*"kubernetes.io/hostname"\},"weight":1\}\]$'
  - '\.fsGroupChangePolicy=Always$'
  - '\.resources\.limits\.(cpu=375m|ephemeral-storage=(1|2)Gi|memory=384Mi)$'
  - '\.resources\.requests\.(cpu=250m|ephemeral-storage=50Mi|memory=256Mi)$'

  # Bitnami's image, and the files and variables of its scripts.
  - '\.containers\.etcd\.(image=|imagePullPolicy=|(startup|liveness|readiness)Probe\.)'
  - '\.volumes\.(empty-dir|etcd-secrets)\.'
  - '\.volumes\.(jwt|client|peer)\.secret\.defaultMode='
  - '\.volumeMounts\./(tmp|bitnami/etcd|opt/bitnami/etcd/(conf|secrets|certs/(token|client|peer)))/?\.'
  - '\.env\.(MY_(POD_IP|POD_NAME|STS_NAME)|BITNAMI_DEBUG|ALLOW_NONE_AUTHENTICATION|GOMAXPROCS|ETCDCTL_API)[.=]'
  - '\.env\.ETCD_(ON_K8S|CLUSTER_DOMAIN|INITIAL_CLUSTER(_STATE|_TOKEN)?)='
  - '\.env\.ETCD_(START_FROM_SNAPSHOT=no|DISASTER_RECOVERY=no|LOG_LEVEL=info|AUTH_TOKEN=simple)$'
  - '\.env\.ETCD_ADVERTISE_CLIENT_URLS=https?://\$\(POD_NAME\)[^,]*(,[^,]*\.svc\.[^,]*)?$'
  # Other checks cover these.
  - '\.env\.ETCD_(DATA_DIR|ROOT_PASSWORD(_FILE)?)[.=]'
