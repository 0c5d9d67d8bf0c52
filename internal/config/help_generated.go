// Code generated from config.go by "go test ./internal/config -update". DO NOT EDIT.

package config

// flagHelp holds the description of each key, by its path.
var flagHelp = map[string]string{
	"listen": "" +
		"The addresses to serve, over UDP and TCP. The port defaults to 53. With 'intercept.mode:" +
		" none' they must be local addresses. With 'observe' and 'cluster-ip' the list may be empty." +
		" With 'none' it may be empty if 'guard.enabled' is true. The guard then runs alone.",

	"control": "" +
		"The Unix socket that the CLI uses to reach the daemon.",

	"http": "" +
		"The address for '/metrics', '/healthz', '/readyz' and '/statusz'. An empty value disables it.",

	"clusterDomain": "" +
		"The cluster's DNS domain.",

	"aaaa": "" +
		"How AAAA queries are answered. 'pass': forward them. 'nodata': return NODATA for names" +
		" outside 'clusterDomain'.",

	"kubernetes.source": "" +
		"'api': the API server. 'none': run as a standalone resolver, without the guard. Without a" +
		" configuration file the default is 'none'.",

	"kubernetes.kubeconfig": "" +
		"With 'source: api': the kubeconfig file. Empty: use the pod's service account.",

	"kubernetes.nodeName": "" +
		"The node whose Pods are watched. Defaults to the environment variable 'NODE_NAME'.",

	"kubernetes.watchPods": "" +
		"'false': run without permission to read Pods and Namespaces. Annotations on them are then" +
		" ignored, and clients are known only by address.",

	"kubernetes.dnsService": "" +
		"The cluster's DNS Service, which 'upstreams' refers to as 'service'.",

	"intercept.mode": "" +
		"'none': bind ordinary sockets to the addresses in 'listen'. 'observe': count and time pods'" +
		" UDP queries, but answer none; queries to the addresses in 'listen' go to kube-dns." +
		" 'link-local': intercept queries to those addresses. 'cluster-ip': also intercept queries to" +
		" the ClusterIPs of 'kubernetes.dnsService'.",

	"intercept.zone": "" +
		"The first of two consecutive conntrack zones for link-local queries that fail open to" +
		" kube-dns.",

	"intercept.heartbeatTimeout": "" +
		"If the daemon writes no heartbeat for this long, the kernel fails open: all queries go to" +
		" kube-dns. The daemon also fails open when queries wait a twentieth of this time on average.",

	"intercept.exclude": "" +
		"Clients that bypass dnsguard. The annotation 'dnsguard.io/intercept: \"false\"' excludes a pod" +
		" or a namespace or, on 'kubernetes.dnsService', all clients.",

	"intercept.ebpfDataplane": "" +
		"Cache pods' UDP queries on nodes with an eBPF dataplane, where dnsguard otherwise intercepts" +
		" nothing. 'auto': only with Calico, and only over IPv4. 'true': also with Cilium and others," +
		" and over IPv6, which is experimental. It needs 'mode: cluster-ip' and 'access.check', and has" +
		" no effect on other nodes.",

	"intercept.access.check": "" +
		"Serve only pods whose probe kube-dns answered. 'false' serves every pod, including those that" +
		" a policy denies DNS.",

	"intercept.access.lease": "" +
		"How long an answered probe is valid, and therefore how long a new policy can take to apply to" +
		" DNS. The first lease of a pod, and every lease under Cilium, lasts at most 5 s.",

	"intercept.access.strict": "" +
		"Relax neither policies nor isolation in an outage of kube-dns: pods that could not be probed" +
		" get no answers, and forwarding for other pods ends after 5 minutes, as do stale answers with" +
		" pods' addresses.",

	"intercept.listener.port": "" +
		"The UDP and TCP port to which port 53 is redirected. Port 53 itself stays free for NodeLocal" +
		" DNSCache or a host resolver.",

	"intercept.listener.snatRangeIPv4": "" +
		"An unused range from which pods' connections get their source address at the listener. It" +
		" never leaves the node.",

	"intercept.listener.snatRangeIPv6": "" +
		"The same for IPv6.",

	"upstreams": "" +
		"Where cache misses are forwarded. The longest matching zone applies. The zone '.' defaults to" +
		" 'service', or to '/etc/resolv.conf' with 'kubernetes.source: none'. 'clusterDomain'," +
		" 'in-addr.arpa' and 'ip6.arpa' stay with 'service' unless an entry names them. Servers for '.'" +
		" get only the names that CoreDNS would forward to them unchanged.",

	"timeouts.stale": "" +
		"Wait before serving a stale answer, if there is one (RFC 8767).",

	"timeouts.total": "" +
		"Wait for the upstream. The client then gets SERVFAIL, unless the query can go to kube-dns.",

	"cache.size": "" +
		"Memory for cached answers, in bytes or with the unit Ki, Mi or Gi.",

	"cache.zones": "" +
		"TTL caps by zone. The longest matching zone applies, and inherits omitted values from its" +
		" parent. '.' and 'clusterDomain' each default to 30s for both TTLs. With 'kubernetes.source:" +
		" none' their 'positive', 'negative' and 'stale' default to 1h, 5m, 1h and to 30s, 2s, 5m." +
		" Names under headless or recently changed Services are cached for at most 2s.",

	"cache.prefetch": "" +
		"Refresh frequently used answers before they expire.",

	"search.cuts": "" +
		"Let the search steps below an absent name, such as 'com.cluster.local', share CoreDNS's" +
		" NXDOMAIN for it (RFC 8020). 'false' forwards every step. Use that if CoreDNS serves such" +
		" names by a configuration that dnsguard cannot read.",

	"search.expand": "" +
		"Search on behalf of clients that do not, such as nginx: an A or AAAA query for a name with" +
		" fewer dots than 'ndots' that does not exist is tried along the pod's search list and answered" +
		" with a CNAME. The annotation 'dnsguard.io/expand' on a pod or namespace overrides this. Such" +
		" names resolve only while dnsguard runs.",

	"search.ndots": "" +
		"The 'ndots' value assumed for pods that do not set it.",

	"search.domains": "" +
		"The search domains that kubelet appends to the cluster's three. Defaults to those in" +
		" '/etc/resolv.conf'.",

	"guard.enabled": "" +
		"Enables the guard. Defaults to false with 'kubernetes.source: none'.",

	"guard.dryRun": "" +
		"Count and log stale entries without deleting them. With 'intercept.mode: observe' nothing is" +
		" ever deleted, and the table is watched only if this is set.",

	"guard.resync": "" +
		"Interval between periodic scans of the conntrack table. Endpoint changes trigger their own." +
		" It is also how long the guard keeps listening to conntrack events after a change.",

	"limits.inFlight": "" +
		"Upstream queries in flight. An unanswered one uses about 50 KiB.",

	"limits.inFlightPerClient": "" +
		"One pod's share. A client may exceed it while half of 'inFlight' is free.",

	"limits.tcpConnections": "" +
		"Open TCP connections of clients at which new ones go to kube-dns. Up to 256 more are served" +
		" if they arrive anyway, or if kube-dns is down or unsynced. Each may use up to 100 KiB.",

	"limits.tcpConnectionsPerClient": "" +
		"One pod's share of 'tcpConnections'.",

	"log.level": "" +
		"Minimum severity of log records.",

	"log.format": "" +
		"'auto': 'text' on a terminal, 'json' elsewhere.",

	"log.queries": "" +
		"Which responses are logged, to standard output. 'failures': rcodes other than NOERROR and" +
		" NXDOMAIN. At most 500 records a second are written.",

	"metrics.detailed": "" +
		"Also export each workload's latency and successful responses, and all metrics of the Go" +
		" runtime. That adds 10 series per workload and about 40 per node.",
}
