package ctguard

// Verdict is the policy's classification of a flow.
type Verdict uint8

// The verdicts.
const (
	// Foreign flows are out of scope: other protocols, destinations or conntrack zones.
	Foreign Verdict = iota

	// Live flows point to a serving endpoint.
	Live

	// Deferred flows may be broken, but deleting them now would be harmful or useless.
	Deferred

	// Stale flows are to be deleted.
	Stale
)

// Verdicts returns the possible verdicts for flows to a frontend.
func Verdicts() []Verdict { return []Verdict{Live, Deferred, Stale} }

// String is the verdict's name in metrics, logs and JSON.
func (v Verdict) String() string {
	return [...]string{Foreign: "foreign", Live: "live", Deferred: "deferred", Stale: "stale"}[v]
}

// Reason explains a verdict. Each reason implies exactly one verdict.
type Reason uint8

// The reasons, grouped by verdict. [Reason.Verdict] and [StaleReasons] depend on this
// order.
const (
	// NotUDP: other protocols are ignored. TCP clients detect a dead peer themselves.
	NotUDP Reason = iota
	// NoFrontend: the original destination is not a watched Service.
	NoFrontend
	// OtherZone: the flow is in a conntrack zone that is not guarded.
	OtherZone

	// Serving: the endpoint is serving and not terminating.
	Serving

	// TerminatingBusy: the endpoint is terminating and a query may be in flight. Deleting
	// the entry would lose the reply.
	TerminatingBusy
	// TerminatingLast: the endpoint is terminating, but there is no better one.
	TerminatingLast
	// NotServingLast: the endpoint is listed but not serving, and no other is serving. The pod may
	// still answer, whereas kube-proxy would reject a new flow.
	NotServingLast
	// UntranslatedDeferred: the flow was never translated, but either no endpoint is serving
	// or netfilter does not appear to implement this frontend.
	UntranslatedDeferred
	// IPVSDeferred: IPVS would recreate the entry from its own connection table.
	IPVSDeferred
	// EndpointUnknown: no recent snapshot lists the endpoint, and it has not failed a
	// probe. kube-proxy's watch may be ahead of the guard's.
	EndpointUnknown

	// EndpointGone: the endpoint has left the EndpointSlices, or has another port.
	EndpointGone
	// NotServing: the endpoint is listed but not serving.
	NotServing
	// NoEndpoints: the endpoint has left the EndpointSlices, and no other is serving.
	NoEndpoints
	// Untranslated: the flow was created while the Service had no endpoints and missed
	// DNAT. The Service has an endpoint now.
	Untranslated
	// TerminatingUnresponsive: the endpoint is terminating and fails probes.
	TerminatingUnresponsive
	// TerminatingIdle: the endpoint is terminating and the flow is idle.
	TerminatingIdle
	// ServiceGone: the Service was deleted, or no longer has this address or port.
	ServiceGone

	numReasons // the number of reasons
)

// StaleReasons returns the reasons for which flows are deleted.
func StaleReasons() []Reason {
	var rs []Reason
	for r := EndpointGone; r < numReasons; r++ {
		rs = append(rs, r)
	}
	return rs
}

// Verdict is the verdict to which the reason belongs.
func (r Reason) Verdict() Verdict {
	switch {
	case r <= OtherZone:
		return Foreign
	case r == Serving:
		return Live
	case r <= EndpointUnknown:
		return Deferred
	default:
		return Stale
	}
}

// Gone reports whether the flow's endpoint has stopped serving, so that its client may get
// no answers. That excludes ServiceGone, since the pod may outlive its Service.
func (r Reason) Gone() bool {
	switch r {
	case EndpointGone, NotServing, NoEndpoints, TerminatingUnresponsive:
		return true
	}
	return false
}

// String is the reason's name in metrics, logs and JSON.
func (r Reason) String() string {
	return [...]string{
		NotUDP:                  "not_udp",
		NoFrontend:              "no_frontend",
		OtherZone:               "other_zone",
		Serving:                 "serving",
		TerminatingBusy:         "terminating_busy",
		TerminatingLast:         "terminating_last",
		NotServingLast:          "not_serving_last",
		UntranslatedDeferred:    "untranslated_deferred",
		IPVSDeferred:            "ipvs",
		EndpointUnknown:         "endpoint_unknown",
		EndpointGone:            "endpoint_gone",
		NotServing:              "not_serving",
		NoEndpoints:             "no_endpoints",
		Untranslated:            "untranslated",
		TerminatingUnresponsive: "terminating_unresponsive",
		TerminatingIdle:         "terminating_idle",
		ServiceGone:             "service_gone",
	}[r]
}
