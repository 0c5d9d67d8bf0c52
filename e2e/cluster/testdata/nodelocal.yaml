# A simulation of NodeLocal DNSCache, made of CoreDNS and a script. Like node-cache, it adds
# its addresses at startup and its rules once it serves, and removes both on SIGTERM before
# it stops serving (TeardownNetworking in cmd/node-cache/app/cache_app.go).
apiVersion: v1
kind: Service
metadata: {name: kube-dns-upstream, namespace: kube-system}
spec:
  clusterIP: 10.96.0.11
  selector: {k8s-app: kube-dns}
  ports:
    - {name: dns, port: 53, protocol: UDP}
    - {name: dns-tcp, port: 53, protocol: TCP}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: node-local-dns, namespace: kube-system}
data:
  Corefile: |
    .:53 {
        errors
        cache 30
        reload
        loop
        bind 169.254.20.10 10.96.0.10
        forward . 10.96.0.11
        prometheus :9253
        health 169.254.20.10:8080
    }
  run: |
    rules() {
        for a in 169.254.20.10 10.96.0.10; do
            for p in udp tcp; do
                iptables-nft -w -t raw $1 PREROUTING -p $p -d $a --dport 53 -j NOTRACK
                iptables-nft -w -t raw $1 OUTPUT -p $p -s $a --sport 53 -j NOTRACK
                iptables-nft -w -t raw $1 OUTPUT -p $p -d $a --dport 53 -j NOTRACK
            done
        done
    }
    set -e
    ip link add nodelocaldns type bridge # dummy, where the kernel has it
    ip addr add 169.254.20.10 dev nodelocaldns
    ip addr add 10.96.0.10 dev nodelocaldns
    /coredns -conf /etc/coredns/Corefile -pidfile /dev/shm/pid &
    trap 'rules -D; ip link del nodelocaldns; kill $!; exit 0' TERM
    until [ -e /dev/shm/pid ]; do sleep 0.1; done
    rules -I
    wait $!
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: node-local-dns, namespace: kube-system}
spec:
  selector: {matchLabels: {role: dns}} # TestMigration gives CoreDNS's pods this label too
  updateStrategy: {rollingUpdate: {maxUnavailable: 10%}}
  template:
    metadata: {labels: {k8s-app: node-local-dns, role: dns}}
    spec:
      nodeSelector: {kubernetes.io/os: linux}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [matchExpressions: [{key: type, operator: NotIn, values: [virtual-kubelet]}]]
      hostNetwork: true
      dnsPolicy: Default
      priorityClassName: system-node-critical
      tolerations: [{operator: Exists}]
      containers:
        - name: node-cache
          image: localhost/coredns
          imagePullPolicy: Never
          command: [/usr/bin/sh, /etc/coredns/run]
          env: [{name: PATH, value: "/usr/sbin:/usr/bin"}]
          securityContext: {capabilities: {add: [NET_ADMIN]}}
          readinessProbe: {httpGet: {host: 169.254.20.10, path: /health, port: 8080}, periodSeconds: 1}
          volumeMounts:
            - {name: config, mountPath: /etc/coredns}
            - {name: usr, mountPath: /usr, readOnly: true}
            - {name: lib, mountPath: /lib, readOnly: true}
            - {name: lib64, mountPath: /lib64, readOnly: true}
      volumes:
        - {name: config, configMap: {name: node-local-dns}}
        - {name: usr, hostPath: {path: /usr}}
        - {name: lib, hostPath: {path: /usr/lib}}
        - {name: lib64, hostPath: {path: /usr/lib64}}
