# Deletes the nftables rules that send 169.254.20.10 to kube-dns. Apply it after uninstalling
# dnsguard, once no pod queries that address:
#
#     kubectl apply -f remove.yaml
#     kubectl -n kube-system rollout status ds/dnsguard-remove
#     kubectl delete -f remove.yaml
#
# If your registry needs a password, first add imagePullSecrets to the pod's spec below.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: dnsguard-remove
  namespace: kube-system
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: dnsguard-remove}
  template:
    metadata:
      labels: {app.kubernetes.io/name: dnsguard-remove}
    spec:
      automountServiceAccountToken: false
      nodeSelector: {kubernetes.io/os: linux}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: type, operator: NotIn, values: [virtual-kubelet]}
                  - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate, auto]}
      tolerations:
        - operator: Exists
      hostNetwork: true
      initContainers:
        - name: cleanup
          image: localhost/dnsguard:dev
          command: [dnsguard, cleanup]
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            seccompProfile: {type: RuntimeDefault}
            capabilities: {drop: [ALL], add: [NET_ADMIN]}
      containers:
        - name: done # keeps the pod until it is deleted
          image: localhost/dnsguard:dev
          command: [dnsguard, run, "--listen=127.0.0.1:10053", --http=]
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            seccompProfile: {type: RuntimeDefault}
            capabilities: {drop: [ALL]}
