package health

// State is the health of a path, or of the DNS Service.
type State uint8

// The states, from worst to best. The order matters: the Service takes the maximum of its paths. A
// state takes effect through [State.Down], [State.Failing], [Monitor.StateFor] and decide in
// package intercept.
const (
	Starting State = iota // the path has neither responded nor failed a check; see also [Monitor.State]
	Outage                // the server does not respond
	CutOff                // the server responds to pods, but to the node clearly less often or never
	Unsynced              // CoreDNS responds, but with SERVFAIL for cluster names; never the state of a path
	Healthy
)

// String returns the state in words.
func (s State) String() string {
	return [...]string{"starting", "outage", "node cut off", "unsynced", "healthy"}[s]
}

// Down reports whether the node's new flows fail.
func (s State) Down() bool { return s == Outage || s == CutOff }

// Failing reports whether the DNS Service resolves cluster names for neither the node nor its pods.
func (s State) Failing() bool { return s == Outage || s == Unsynced }

// checkEvidence is what a check has collected after its last probe.
type checkEvidence struct {
	probes       int   // node probes in the series
	responded    bool  // the path has answered one of them, or a query
	sendFailed   bool  // a node probe failed for a local reason, such as a lack of file descriptors
	podsAnswered int   // answered pod probes
	service      State // of the DNS Service as a whole
}

// judgeCheck decides whether a path is down, and if so, whether for pods too. If it is not down,
// the path keeps its state and next is ignored.
func judgeCheck(e checkEvidence) (next State, down bool) {
	switch {
	case e.responded, e.sendFailed:
		return Healthy, false
	case e.podsAnswered >= e.probes/2:
		return CutOff, true
	case e.podsAnswered > 0 && e.service == CutOff:
		// Staying cut off takes less evidence, so that packet loss does not make the state flap.
		return CutOff, true
	default:
		// An overloaded CoreDNS still answers a few pod probes. Bypassing the cache would add to
		// its load.
		return Outage, true
	}
}

// A comparison is a sequential probability ratio test (Wald) of whether the node is answered less
// than two thirds as often as its pods. TestComparisonErrorRates simulates the figures below.
const (
	// The score rises with each answered pod probe, and falls with each answered node probe. The
	// ratio of the weights is the two thirds above. The further a limit below is from 0, the rarer
	// a wrong decision.
	podWeight  = 2
	nodeWeight = 3
	// Uniform loss, at any rate, reaches cutOffScore in fewer than 1 of 5,000 comparisons. A node
	// that reaches one of four endpoints does in about 30 pairs of probes.
	cutOffScore = 36
	// A node that reaches one of two endpoints gets to recoveryScore in 1 of 15,000.
	recoveryScore = -20
	// The state stays once the score is keepScore from 0 in its favour. That takes less evidence
	// than a change, because a comparison can be repeated.
	keepScore = 6
	// maxPairs ends a comparison that reaches none of these scores. The state then stays.
	maxPairs = 100
)

// judgeComparison decides between Healthy and CutOff, one of which is the current state, given the
// probes that have been answered so far. If decided is false, it needs more.
func judgeComparison(current State, podsAnswered, nodeAnswered int) (next State, decided bool) {
	score := podWeight*podsAnswered - nodeWeight*nodeAnswered
	switch {
	case current == Healthy && score >= cutOffScore:
		return CutOff, true
	case current == Healthy && score <= -keepScore:
		return Healthy, true
	case current == CutOff && score <= recoveryScore:
		return Healthy, true
	case current == CutOff && score >= keepScore:
		return CutOff, true
	default:
		return current, false
	}
}

const (
	// unsyncedAfter is how many SERVFAILs, without any other answer, show that all endpoints are
	// unsynced. If only one of two is, one sync check in four billion is wrong. That margin is
	// needed because clients' SERVFAILs then make every node check about once a second.
	unsyncedAfter = 32
	// maxSyncProbes allows for dead endpoints, which stay in the Service while the API server is
	// down.
	maxSyncProbes = 8 * unsyncedAfter
)

// syncEvidence counts the queries of a sync check, and their responses.
type syncEvidence struct {
	probes      int
	servFails   int
	otherRcodes int
}

// judgeSync decides between Healthy and Unsynced, one of which is the current state. If decided is
// false, it needs more probes.
func judgeSync(current State, e syncEvidence) (next State, decided bool) {
	switch {
	case e.otherRcodes > 0: // at least one endpoint has synced
		return Healthy, true
	case current == Unsynced:
		return Unsynced, false
	case e.servFails >= unsyncedAfter:
		return Unsynced, true
	case e.probes >= maxSyncProbes: // lost probes say nothing about syncing
		return Healthy, true
	default:
		return Healthy, false
	}
}

// serviceEvidence is what the state of the DNS Service as a whole depends on.
type serviceEvidence struct {
	started  bool  // the Service has been healthy at some time
	bestPath State // the best state in any IP family
	unsynced bool  // the result of judgeSync
}

// judgeService returns the state of the DNS Service.
func judgeService(e serviceEvidence) State {
	switch {
	case !e.started:
		return Starting
	case e.bestPath.Down():
		return e.bestPath
	case e.unsynced:
		return Unsynced
	default: // also if the paths are Starting, because the ClusterIPs have just changed
		return Healthy
	}
}
