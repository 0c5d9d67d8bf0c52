package check

import "testing"

func inNewPod(l *Lookup) { l.Pod = "web-2" }
func alias(l *Lookup)    { l.Name.Alias = true }

func inStubZone(l *Lookup) {
	outside(l)
	l.Name.Stub = true
}

func direct(l *Lookup) {
	created(l)
	outside(l)
	l.Name.Direct = true
}

func glibc(l *Lookup) {
	searches(l)
	l.Client.RetriesOverTCP = true
}

type outageCase struct {
	name    string
	windows windows // in addition to those of the test
	lookups lookups // after one that resolves the name at 1 s
	want    Rule
}

func checkOutage(t *testing.T, common windows, cases []outageCase) {
	t.Helper()
	for _, tt := range cases {
		t.Run(tt.name, func(t *testing.T) {
			h := history(append(tt.windows, common...), append(lookups{lookup(1, old, old)}, tt.lookups...))
			if got := verdict(h); got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

func TestNewPodInOutage(t *testing.T) {
	dataplane := windows{window(EBPFDataplane, 0, 90)}
	lost := lookup(15, timeout, timeout, inNewPod)
	checkOutage(t, windows{window(Outage, 10, 40)}, []outageCase{
		{"known name", nil, lookups{lost}, SurvivesOutage},
		{"unknown name", nil, lookups{lookup(15, timeout, timeout, inNewPod, created)}, ""},
		{"before the detection", nil, lookups{lookup(11, timeout, timeout, inNewPod)}, excused},
		{"before the detection, old pod", nil, lookups{lookup(11, timeout, timeout)}, SurvivesOutage},
		{"eBPF dataplane", dataplane, lookups{lost}, excused},
		{"eBPF dataplane, old pod", dataplane, lookups{lookup(5, old, old, inNewPod), lost}, SurvivesOutage},
		{"miss after the recovery", nil, lookups{lookup(43, servfail, old, inNewPod, connected)}, NeverWorse},
	})
}

func TestDeniedPodInOutage(t *testing.T) {
	answered := lookup(15, old, timeout, inNewPod)
	later := lookups{lookup(60, old, timeout, inNewPod)}
	probed := lookup(5, timeout, timeout, inNewPod)
	checkOutage(t, windows{window(Outage, 10, 40), {Denied, "web-2", -Forever, Forever}}, []outageCase{
		{"unanswered", nil, lookups{lookup(15, timeout, timeout, inNewPod)}, ""},
		{"cached name", nil, lookups{answered}, excused},
		{"Service", nil, lookups{lookup(15, nxdomain, timeout, inNewPod, created, clusterIP)}, excused},
		{"forwarded name", nil, lookups{lookup(41, nxdomain, timeout, inNewPod, created)}, Policies},
		{"before the outage", nil, lookups{lookup(9, old, timeout, inNewPod)}, Policies},
		{"just after it", nil, lookups{lookup(45, old, timeout, inNewPod)}, excused},
		{"beyond the bound", nil, lookups{lookup(45.3, old, timeout, inNewPod)}, Policies},
		{"known to be denied", nil, lookups{probed, answered}, Policies},
		{"known to be denied over TCP", nil, lookups{lookup(5, timeout, timeout, inNewPod, connected), answered}, Policies},
		{"probes interrupted", nil, lookups{lookup(9.8, timeout, timeout, inNewPod), answered}, excused},
		{"denial lost in a restart", windows{window(Down, 8, 9)}, lookups{probed, answered}, excused},
		{"denial kept in a hang", windows{window(Hung, 8, 9)}, lookups{probed, answered}, Policies},
		{"eBPF dataplane", windows{window(EBPFDataplane, 0, 90)}, lookups{answered}, Policies},
		{"unsynced", windows{window(Unsynced, 50, 70)}, later, Policies},
		{"cut off", windows{window(CutOff, 50, 70)}, later, Policies},
		{"loss", windows{window(Lossy, 50, 70)}, later, Policies},
		{"cut off, and loss", windows{window(CutOff, 50, 70), window(Lossy, 50, 70)}, later, excused},
	})
}

func TestIdlePodInOutage(t *testing.T) {
	answered := lookups{lookup(305, current, timeout)}
	lost := lookups{lookup(305, timeout, timeout, inNewPod, created, clusterIP)}
	denied := window(Denied, 10, 400).of("web")
	admittedLate := window(Denied, 10, 11).of("web-2")
	checkOutage(t, windows{window(Outage, 300, 310)}, []outageCase{
		{"denied long before", windows{denied}, answered, Policies},
		{"denied after its last probe", windows{window(Denied, 70, 400).of("web")}, answered, excused},
		{"denied, and probes were lost", windows{denied, window(Lossy, 200, 290)}, answered, excused},
		{"admitted late", windows{admittedLate}, lost, SurvivesOutage},
		{"admitted late, and probes were lost", windows{admittedLate, window(Lossy, 30, 290)}, lost, ""},
	})
}

func TestRestartInOutage(t *testing.T) {
	none := window(NoEndpoints, 10, 40)
	lost := lookups{lookup(20, timeout, timeout, clusterIP)}
	checkOutage(t, windows{window(Outage, 10, 40), window(Down, 12, 41), window(Launched, 12, 12)}, []outageCase{
		{"no endpoints", windows{none}, lost, SurvivesOutage},
		{"dead endpoints", nil, lost, excused},
		{"no watch", windows{none, window(WatchFailed, 5, 15)}, lost, excused},
		{"stopped again", windows{none, window(Down, 19, 30)}, lost, excused},
		{"still starting", windows{none}, lookups{lookup(14, timeout, timeout, clusterIP)}, excused},
		{"headless Service", windows{none}, lookups{lookup(20, timeout, timeout)}, excused},
	})
}

func TestUnsynced(t *testing.T) {
	failed := lookups{lookup(20, servfail, servfail)}
	unknown := lookup(139, servfail, servfail, created)
	newExternal := func(at float64) lookups { return lookups{lookup(at, servfail, servfail, created, outside, searches)} }
	checkOutage(t, windows{window(Unsynced, 10, 140)}, []outageCase{
		{"known name", nil, failed, SurvivesOutage},
		{"unknown name", nil, lookups{lookup(20, servfail, servfail, created)}, ""},
		{"search steps", nil, newExternal(20), SurvivesOutage},
		{"search steps before the detection", nil, newExternal(11), ""},
		{"search steps without a resolver", windows{window(ResolverDown, 15, 25)}, newExternal(20), ""},
		{"during a hang", windows{window(Hung, 19, 21)}, failed, excused},
		{"after a hang", windows{window(Hung, 17, 19)}, failed, SurvivesOutage},
		{"after a hang that began earlier", windows{window(Hung, 9, 19)}, failed, excused},
		{"starved", windows{window(Starved, 20, 150)}, lookups{lookup(30, timeout, old, outside)}, excused},
		{"starved afterwards", windows{window(Starved, 20, 150)}, lookups{lookup(143, timeout, current)}, NeverWorse},
		{"stale", nil, lookups{lookup(120, old, servfail)}, excused},
		{"stale external name", nil, lookups{lookup(120, old, current, outside)}, Fresh},
		{"cached SERVFAIL", nil, lookups{unknown, lookup(142, servfail, current, created)}, excused},
		{"SERVFAIL after the recovery", nil, lookups{lookup(139, servfail.after(2), servfail, created), lookup(145, servfail, current, created)}, excused},
		{"SERVFAIL cached for longer", nil, lookups{unknown, lookup(143, servfail, current, created)}, NeverWorse},
		{"new SERVFAIL afterwards", nil, lookups{lookup(141, servfail, current, created)}, NeverWorse},
		{"stale afterwards", nil, lookups{lookup(143, old, current)}, Fresh},
		{"its refresh was in flight", nil, lookups{lookup(139, old, servfail), lookup(147, old, current)}, excused},
		{"its refresh had ended", nil, lookups{lookup(136, old, servfail), lookup(143, old, current)}, excused + Fresh},
		{"that failure has expired", nil, lookups{lookup(139, old, servfail), lookup(148, old, current)}, excused + Fresh},
	})
}

func TestStarvedRecovery(t *testing.T) {
	starved, cutOff := window(Starved, 91, 160), window(CutOff, 95, 106)
	late := func(at float64) lookups { return lookups{lookup(at, current.after(2), current, outside)} }
	checkOutage(t, windows{window(Outage, 90, 100)}, []outageCase{
		{"at the recovery", windows{starved}, late(101), excused},
		{"later", windows{starved}, late(104), NeverWorse},
		{"while cut off", windows{starved, cutOff}, late(104), excused},
		{"outdated", windows{starved, cutOff}, lookups{lookup(107, old, current)}, excused},
		{"after the cut-off", windows{starved, cutOff}, late(109), NeverWorse},
		{"cut off for long", windows{starved, window(CutOff, 95, 140)}, late(112), NeverWorse},
		{"cut off with enough CPU", windows{cutOff}, late(104), NeverWorse},
		{"starved since the recovery", windows{window(Starved, 101, 160), cutOff}, late(105), NeverWorse},
		{"cut off since the recovery", windows{starved, window(CutOff, 101, 140)}, late(105), NeverWorse},
	})
}

func TestPartlyUnsynced(t *testing.T) {
	checkOutage(t, windows{window(PartlyUnsynced, 10, 40)}, []outageCase{
		{"unlucky", nil, rates(30, 20), excused},
		{"higher failure rate", nil, rates(60, 20), excused + SameRate},
		{"external name", nil, lookups{lookup(20, servfail, old, outside)}, NeverWorse},
	})
}

func TestWaitsOnce(t *testing.T) {
	waits := func(at float64) Lookup { return lookup(at, old.after(1.2), timeout, outside) }
	checkOutage(t, windows{window(ResolverDown, 10, 40)}, []outageCase{
		{"during the first refresh", nil, lookups{waits(15), waits(17)}, ""},
		{"after it", nil, lookups{waits(15), waits(25)}, WaitsOnce},
		{"hidden failure", nil, lookups{waits(15), lookup(25, old.after(1.2), timeout, outside, alias, searches)}, excused},
		{"prompt", nil, lookups{waits(15), lookup(25, old.after(0.1), timeout, outside)}, ""},
		{"a retransmission may have refreshed it", windows{window(OverLimit, 14, 30)}, lookups{waits(15), waits(25)}, ""},
		{"the limit spares the stub zone", windows{window(OverLimit, 14, 30)}, lookups{waits(15), lookup(25, old.after(1.2), timeout, inStubZone)}, WaitsOnce},
		{"in the next failure", windows{window(ResolverDown, 60, 90)}, lookups{waits(15), waits(65)}, ""},
	})
}

func TestDirectForwarding(t *testing.T) {
	lost := lookups{lookup(20, timeout, timeout, direct)}
	outage, oneDown := window(Outage, 10, 40), window(ResolverDown, 10, 40)
	restarted := windows{window(Down, 10, 12), window(Outage, 50, 70)}
	connectedAt := func(at float64) lookups {
		return lookups{lookup(30, old.dialed(at), old, connected), lookup(60, timeout.dialed(60), timeout, direct, connected)}
	}
	checkOutage(t, nil, []outageCase{
		{"new name in an outage", windows{outage}, lost, SurvivesOutage},
		{"before the detection", windows{outage}, lookups{lookup(11, timeout, timeout, direct)}, ""},
		{"new pod", windows{outage}, lookups{lookup(20, timeout, timeout, direct, inNewPod)}, ""},
		{"connected to kube-dns since a restart", restarted, connectedAt(11), ""},
		{"connected to the new daemon", restarted, connectedAt(30), SurvivesOutage},
		{"no resolver either", windows{outage, oneDown, window(NoResolver, 10, 40)}, lost, ""},
		{"one resolver fails", windows{oneDown}, lost, FailsOver},
		{"slow failover", windows{oneDown}, lookups{lookup(20, nxdomain.after(1), timeout, direct)}, FailsOver},
		{"quick failover", windows{oneDown}, lookups{lookup(20, nxdomain.after(0.3), timeout, direct)}, ""},
		{"bypassed", windows{oneDown, window(SwitchedOff, 5, 30)}, lost, ""},
	})
}

func TestOverLimit(t *testing.T) {
	resolved := func(at float64) Lookup { return lookup(at, nxdomain, nxdomain, direct) }
	lost := lookup(25, timeout, timeout, direct)
	checkOutage(t, windows{window(OverLimit, 10, 30), window(Outage, 20, 40)}, []outageCase{
		{"resolved only by reinjection", nil, lookups{resolved(15), lost}, ""},
		{"also resolved before", nil, lookups{resolved(5), resolved(15), lost}, SurvivesOutage},
		{"A and AAAA in turn", nil, lookups{lookup(15, nxdomain.after(0.65), nxdomain, direct, glibc)}, excused},
		{"later than two reinjections", nil, lookups{lookup(15, nxdomain.after(0.9), nxdomain, direct, glibc)}, NeverWorse},
		{"never held", nil, lookups{lookup(15, nxdomain.after(0.65), nxdomain, direct, glibc, optedOut)}, NeverWorse},
		{"stub zone", nil, lookups{lookup(15, timeout, old, inStubZone, onHost)}, NeverWorse},
		{"musl asks for both at once", nil, lookups{lookup(15, nxdomain.after(0.65), nxdomain, direct, searches)}, NeverWorse},
		{"the host's queries are not reinjected", nil, lookups{lookup(15, nxdomain, nxdomain, direct, onHost), lookup(25, timeout, timeout, direct, onHost)}, SurvivesOutage},
	})
}

func TestFaultBeforeReinjection(t *testing.T) {
	lost := func(at float64, options ...func(*Lookup)) Lookup {
		return lookup(at, timeout, nxdomain, append(options, direct)...)
	}
	overLimit := windows{window(OverLimit, 10, 30)}
	checkOutage(t, windows{window(Lossy, 20, 40)}, []outageCase{
		{"still held", overLimit, lookups{lost(19.7)}, excused},
		{"the reinjection was overdue", overLimit, lookups{lost(19.4)}, NeverWorse},
		{"A and AAAA in turn", overLimit, lookups{lost(19.4, glibc)}, excused},
		{"both were overdue", overLimit, lookups{lost(19.1, glibc)}, NeverWorse},
		{"cached name", overLimit, lookups{lookup(5, nxdomain, nxdomain, direct), lost(19.7)}, NeverWorse},
		{"cluster name", overLimit, lookups{lookup(19.7, timeout, nxdomain, created)}, NeverWorse},
		{"never held", overLimit, lookups{lost(19.7, optedOut)}, NeverWorse},
		{"within the limit", nil, lookups{lost(19.7)}, NeverWorse},
	})
}

func TestResolvedBetweenOutages(t *testing.T) {
	resolvedAt := func(at float64, options ...func(*Lookup)) lookups {
		options = append(options, created)
		return lookups{lookup(at, nxdomain, nxdomain, options...), lookup(55, timeout, timeout, options...)}
	}
	outage := windows{window(Outage, 10, 20)}
	checkOutage(t, windows{window(Outage, 50, 70)}, []outageCase{
		{"recovery unnoticed", outage, resolvedAt(21.9), ""},
		{"recovery noticed", outage, resolvedAt(22.1), SurvivesOutage},
		{"full conntrack table", windows{window(ConntrackFull, 10, 20)}, resolvedAt(21.9), ""},
		{"the host's queries are not reinjected", outage, resolvedAt(21.9, onHost), SurvivesOutage},
	})
}

func TestSlowResolverBeforeOutage(t *testing.T) {
	lost := func(at float64) lookups { return lookups{lookup(at, timeout, old, outside, optedOut)} }
	slow := windows{window(ResolverSlow, 5, 30)}
	checkOutage(t, windows{window(Outage, 20, 40)}, []outageCase{
		{"still waiting", slow, lost(19), excused},
		{"the response was overdue", slow, lost(18), NeverWorse},
		{"the control was waiting too", slow, lookups{lookup(19, timeout, old.after(1.6), outside, optedOut)}, NeverWorse},
		{"fast resolver", nil, lost(19), NeverWorse},
		{"intercepted", slow, lookups{lookup(19, timeout, old, outside)}, NeverWorse},
	})
}
