# The objects that dnsguard reads, for a dual-stack cluster.
apiVersion: v1
kind: Service
metadata:
  name: kube-dns
  namespace: kube-system
  creationTimestamp: 2026-08-01T10:00:00Z
  labels:
    k8s-app: kube-dns
spec:
  type: ClusterIP
  clusterIP: 10.96.0.10
  clusterIPs:
  - 10.96.0.10
  - fd00:10:96::a
  ipFamilies: [IPv4, IPv6]
  ipFamilyPolicy: PreferDualStack
  ports:
  - {name: dns, port: 53, protocol: UDP, targetPort: 53}
  - {name: dns-tcp, port: 53, protocol: TCP, targetPort: dns-tcp}
  - {name: metrics, port: 9153, protocol: TCP, targetPort: 9153}
  selector:
    k8s-app: kube-dns
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: kube-dns-4
  namespace: kube-system
  labels: {kubernetes.io/service-name: kube-dns}
addressType: IPv4
ports:
- {name: dns, port: 53, protocol: UDP}
- {name: dns-tcp, port: 53, protocol: TCP}
endpoints:
- addresses: [10.244.0.2]
  conditions: {ready: true, serving: true, terminating: false}
- addresses: [10.244.0.3]
  conditions: {ready: false, serving: true, terminating: true}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: kube-dns-6
  namespace: kube-system
  labels: {kubernetes.io/service-name: kube-dns}
addressType: IPv6
ports:
- {name: dns, port: 53, protocol: UDP}
endpoints:
- addresses: ["fd00:10:244::2"]
---
apiVersion: v1
kind: Pod
metadata:
  name: web
  namespace: shop
  annotations: {dnsguard.io/intercept: "false"}
spec:
  nodeName: node1
  dnsPolicy: ClusterFirst
  dnsConfig:
    searches: [example.net]
    options:
    - {name: ndots, value: "2"}
  containers:
  - name: web
    image: registry.example.net/web:1
    resources: {requests: {cpu: 100m, memory: 64Mi}}
status:
  phase: Running
  startTime: "2026-08-01T10:00:05Z"
  podIP: 10.244.1.5
  podIPs:
  - ip: 10.244.1.5
  - ip: fd00:10:244:1::5
---
apiVersion: v1
kind: Pod
metadata:
  name: web
  namespace: other
spec:
  nodeName: node2
status:
  phase: Running
  podIP: 10.244.2.5
---
apiVersion: v1
kind: Namespace
metadata:
  name: shop
