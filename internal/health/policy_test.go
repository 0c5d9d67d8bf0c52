package health

import "testing"

func TestJudgeCheck(t *testing.T) {
	type e = checkEvidence
	for _, tt := range []struct {
		name string
		in   checkEvidence
		want State
	}{
		{"nobody is answered", e{probes: 12, service: Healthy}, Outage},
		{"late response", e{probes: 12, responded: true, podsAnswered: 11}, Healthy},
		{"local failure", e{probes: 12, sendFailed: true, podsAnswered: 11}, Healthy},
		{"half of the pod probes", e{probes: 12, podsAnswered: 6, service: Healthy}, CutOff},
		{"fewer", e{probes: 12, podsAnswered: 5, service: Healthy}, Outage},
		{"one keeps a cut-off", e{probes: 12, podsAnswered: 1, service: CutOff}, CutOff},
		{"one does not end an outage", e{probes: 12, podsAnswered: 1, service: Outage}, Outage},
		{"none ends a cut-off", e{probes: 12, service: CutOff}, Outage},
		{"another server", e{probes: serverProbes, service: CutOff}, Outage},
	} {
		if got, down := judgeCheck(tt.in); got != tt.want || down != tt.want.Down() {
			t.Errorf("%s: got %v, %t; want %v", tt.name, got, down, tt.want)
		}
	}
}

func TestJudgeComparison(t *testing.T) {
	for _, tt := range []struct {
		name       string
		current    State
		pods, node int
		want       State
		decided    bool
	}{
		{"no answers", Healthy, 0, 0, Healthy, false},
		{"two thirds", Healthy, 90, 60, Healthy, false},
		{"equal, too few", Healthy, 5, 5, Healthy, false},
		{"equal", Healthy, 6, 6, Healthy, true},
		{"only pods, too few", Healthy, 17, 0, Healthy, false},
		{"only pods", Healthy, 18, 0, CutOff, true},
		{"still only pods, too few", CutOff, 2, 0, CutOff, false},
		{"still only pods", CutOff, 3, 0, CutOff, true},
		{"recovery, too few", CutOff, 19, 19, CutOff, false},
		{"recovery", CutOff, 20, 20, Healthy, true},
		{"recovery without pods", CutOff, 0, 7, Healthy, true},
	} {
		if got, decided := judgeComparison(tt.current, tt.pods, tt.node); got != tt.want || decided != tt.decided {
			t.Errorf("%s: got %v, %t; want %v, %t", tt.name, got, decided, tt.want, tt.decided)
		}
	}
}

func TestJudgeSync(t *testing.T) {
	type e = syncEvidence
	for _, tt := range []struct {
		name    string
		current State
		in      syncEvidence
		want    State
		decided bool
	}{
		{"synced", Healthy, e{probes: 1, otherRcodes: 1}, Healthy, true},
		{"too few SERVFAILs", Healthy, e{probes: 31, servFails: 31}, Healthy, false},
		{"one endpoint has synced", Healthy, e{probes: 32, servFails: 31, otherRcodes: 1}, Healthy, true},
		{"unsynced", Healthy, e{probes: 32, servFails: 32}, Unsynced, true},
		{"the last probe counts", Healthy, e{probes: maxSyncProbes, servFails: 32}, Unsynced, true},
		{"too many are lost", Healthy, e{probes: maxSyncProbes, servFails: 31}, Healthy, true},
		{"silence is no recovery", Unsynced, e{probes: 1000}, Unsynced, false},
		{"still unsynced", Unsynced, e{probes: 1000, servFails: 1000}, Unsynced, false},
		{"recovery", Unsynced, e{probes: 1000, servFails: 999, otherRcodes: 1}, Healthy, true},
	} {
		if got, decided := judgeSync(tt.current, tt.in); got != tt.want || decided != tt.decided {
			t.Errorf("%s: got %v, %t; want %v, %t", tt.name, got, decided, tt.want, tt.decided)
		}
	}
}

func TestJudgeService(t *testing.T) {
	type e = serviceEvidence
	for _, tt := range []struct {
		name string
		in   serviceEvidence
		want State
	}{
		{"never responded", e{bestPath: Outage}, Starting},
		{"healthy", e{started: true, bestPath: Healthy}, Healthy},
		{"new ClusterIPs", e{started: true, bestPath: Starting}, Healthy},
		{"cut off", e{started: true, bestPath: CutOff}, CutOff},
		{"unsynced", e{started: true, bestPath: Healthy, unsynced: true}, Unsynced},
		{"outage while unsynced", e{started: true, bestPath: Outage, unsynced: true}, Outage},
	} {
		if got := judgeService(tt.in); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}
