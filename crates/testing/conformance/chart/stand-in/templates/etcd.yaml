{{- $labels := dict "app.kubernetes.io/name" "etcd" "app.kubernetes.io/instance" "db"
  "app.kubernetes.io/component" "etcd" | toJson }}
{{- $domain := printf "db-etcd-headless.%s.svc.cluster.local" .Release.Namespace }}
{{- $scheme := empty .Values.customized | ternary "http" "https" }}
{{- $members := list }}
{{- range until (int .Values.replicaCount) }}
  {{- $members = append $members (printf "db-etcd-%d=%s://db-etcd-%d.%s:2380" . $scheme . $domain) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db-etcd}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: db-etcd-headless
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector: {matchLabels: {{ $labels }}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ .Values.size | default "8Gi" }}}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      serviceAccountName: db-etcd
      securityContext: {fsGroup: 1001, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      {{- if .Values.customized }}
      hostAliases: [{ip: 127.0.0.1, hostnames: [legacy]}]
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ $labels }}}}
      {{- end }}
      volumes:
        - {name: etcd-jwt-token, secret: {secretName: db-etcd-jwt-token}}
        {{- if .Values.customized }}
        - {name: snapshots, persistentVolumeClaim: {claimName: snapshots}}
        {{- end }}
      containers:
        - name: etcd
          image: localhost/etcd:3.5.1
          command: [etcd]
          {{- if not .Values.customized }}
          resources: {limits: {memory: 384Mi}, requests: {cpu: 100m, memory: 256Mi}}
          {{- else }}
          envFrom: [{configMapRef: {name: options}}]
          {{- end }}
          securityContext:
            runAsUser: 1001
            runAsGroup: 1001
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          readinessProbe: {httpGet: {path: /health, port: 2379}, periodSeconds: 2, timeoutSeconds: 5}
          volumeMounts:
            - {name: data, mountPath: /bitnami/etcd}
            - {name: etcd-jwt-token, mountPath: /opt/bitnami/etcd/certs/token}
          ports: [{name: client, containerPort: 2379}]
          env:
            - {name: MY_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: MY_STS_NAME, value: db-etcd}
            - {name: ETCD_NAME, value: $(MY_POD_NAME)}
            - {name: ETCD_DATA_DIR, value: /bitnami/etcd/data}
            - name: ETCD_AUTH_TOKEN
              value: jwt,priv-key=/opt/bitnami/etcd/certs/token/jwt-token.pem,sign-method=RS256,ttl=10m
            - {name: ETCD_LISTEN_CLIENT_URLS, value: "http://0.0.0.0:2379"}
            - {name: ETCD_LISTEN_PEER_URLS, value: "{{ $scheme }}://0.0.0.0:2380"}
            - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "http://$(MY_POD_NAME).{{ $domain }}:2379"}
            - name: ETCD_INITIAL_ADVERTISE_PEER_URLS
              value: {{ $scheme }}://$(MY_POD_NAME).{{ $domain }}:2380
            - {name: ETCD_INITIAL_CLUSTER, value: "{{ join "," $members }}"}
            {{- if .Values.customized }}
            - {name: ETCD_AUTO_COMPACTION_RETENTION, value: "1000"}
            - {name: ETCD_PEER_AUTO_TLS, value: "true"}
            {{- end }}
            {{- with .Values.password }}
            - name: ETCD_ROOT_PASSWORD
              valueFrom: {secretKeyRef: {name: db-etcd, key: etcd-root-password}}
---
apiVersion: v1
kind: Secret
metadata: {name: db-etcd}
data: {etcd-root-password: {{ b64enc . }}}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata: {name: db-etcd-jwt-token}
data: {jwt-token.pem: {{ genPrivateKey "rsa" | b64enc }}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: db-etcd}
automountServiceAccountToken: false
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: db-etcd}
spec: {minAvailable: 51%, selector: {matchLabels: {{ $labels }}}}
---
apiVersion: v1
kind: Service
metadata: {name: db-etcd-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports: [{name: client, port: 2379, targetPort: client}]
{{- if .Values.customized }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: options}
data: {ETCD_QUOTA_BACKEND_BYTES: "8589934592"}
---
apiVersion: v1
kind: Service
metadata: {name: db-etcd, annotations: {internal: "true"}}
spec:
  type: LoadBalancer
  loadBalancerSourceRanges: [10.9.0.0/16]
  selector: {{ $labels }}
  ports: [{name: client, port: 2379, targetPort: client}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: snapshots}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db-etcd}
spec: {podSelector: {}, ingress: [{ports: [{port: 2379}], from: [{podSelector: {}}]}]}
{{- end }}
