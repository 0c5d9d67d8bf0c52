package finding

// None is the only finding of a node on which nothing was found.
var None = define("fine", Fine)

// The path to the DNS servers.
var (
	NoEndpoints         = define("no-endpoints", Outage)
	DNSPodsUnreachable  = define("dns-pods-unreachable", Outage)
	ServiceNotForwarded = define("service-not-forwarded", Outage)
	ServiceUnreachable  = define("service-unreachable", Notice)
	DNSPodUnreachable   = define("dns-pod-unreachable", Degraded)
	DNSPodErrors        = define("dns-pod-errors", Degraded)
	DNSPodSlow          = define("dns-pod-slow", Degraded)
	UpstreamDown        = define("upstream-down", Outage)
	ConntrackFull       = define("conntrack-full", Degraded)
	StaleRules          = define("stale-rules", Degraded)
	StaleFlows          = define("stale-flows", Degraded)
)

// What workloads experience.
var (
	WorkloadDenied   = defineSymptom("workload-denied", Degraded)
	WorkloadTimeouts = defineSymptom("workload-timeouts", Degraded)
	WorkloadErrors   = defineSymptom("workload-errors", Degraded)
	WorkloadSlow     = defineSymptom("workload-slow", Degraded)
	StaleAnswers     = defineSymptom("stale-answers", Notice)
	MissingName      = defineSymptom("missing-name", Notice)
	ManyNXDomain     = defineSymptom("many-nxdomain", Notice)
	NoQueries        = defineSymptom("no-queries", Notice)
)

// Why dnsguard is not ready.
var (
	ServiceUnknown   = defineNotReady("service-unknown")
	UpstreamSilent   = defineNotReady("upstream-silent")
	WatchUnsynced    = defineNotReady("watch-unsynced")
	InterceptWaiting = defineNotReady("intercept-waiting")
	NodeLocked       = defineNotReady("node-locked")
	DatapathFailed   = defineNotReady("datapath-failed")
	NodeCutOff       = defineNotReady("node-cut-off")
	ShuttingDown     = defineNotReady("shutting-down")
)

// OverlapRemedy says what to do about [NodeLocked] if two releases select the same node.
const OverlapRemedy = "uninstall one, or set canary=true in exactly one"

// Queries that bypass the cache, and the link-local address.
var (
	InterceptOff        = define("intercept-off", Notice)
	DaemonSlow          = define("daemon-slow", Notice)
	VethBypassed        = define("veth-bypassed", Notice)
	AccessUnverified    = define("access-unverified", Notice)
	HostBypassed        = define("host-bypassed", Notice)
	ListenerUnavailable = define("listener-unavailable", Notice)
	DeviceUnwatched     = define("device-unwatched", Notice)
	FallbackFailed      = define("fallback-failed", Notice)
	FallbackUnreachable = define("fallback-unreachable", Notice)
	AddressInUse        = define("address-in-use", Notice)
	NodeLocalLeftover   = define("nodelocal-leftover", Notice)
)

// The configuration, the cluster and the host.
var (
	ConfigRejected      = define("config-rejected", Notice)
	RestartRequired     = define("restart-required", Notice)
	HostChangeRejected  = define("host-change-rejected", Notice)
	CorefileMissing     = define("corefile-missing", Notice)
	CorefileDomain      = define("corefile-domain", Notice)
	ClusterDomain       = define("cluster-domain", Notice)
	StubZone            = define("stub-zone", Notice)
	UpstreamUnused      = define("upstream-unused", Notice)
	PathDown            = define("path-down", Notice)
	ServiceMissing      = define("service-missing", Notice)
	NodeName            = define("node-name", Notice)
	WatchFailing        = define("watch-failing", Notice)
	ServiceWatchFailing = define("service-watch-failing", Notice)
	ConntrackUnreadable = define("conntrack-unreadable", Notice)
	HTTPUnavailable     = define("http-unavailable", Notice)
	ControlUnavailable  = define("control-unavailable", Notice)
)

// These are complete once the package is initialized.
var (
	kinds    []Kind // all of the above
	symptoms []Kind // what workloads experience
)

func define(code string, s Severity) Kind { return register(Kind{Code: code, Severity: s}) }

func defineSymptom(code string, s Severity) Kind {
	k := define(code, s)
	symptoms = append(symptoms, k)
	return k
}

func defineNotReady(code string) Kind {
	return register(Kind{Code: code, Severity: Notice, NotReady: true})
}

func register(k Kind) Kind {
	kinds = append(kinds, k)
	return k
}
