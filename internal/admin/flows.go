package admin

import "net/http"

// Flow is a DNS conntrack entry with the guard's verdict. /flows returns a list of them.
type Flow struct {
	Client      string `json:"client"`
	Pod         string `json:"pod,omitempty"` // namespace/name
	Frontend    string `json:"frontend"`
	Endpoint    string `json:"endpoint"`
	EndpointPod string `json:"endpointPod,omitempty"` // namespace/name
	Service     string `json:"service"`
	Verdict     string `json:"verdict"`
	Reason      string `json:"reason"`
	Expires     int    `json:"expiresSeconds"`
	Assured     bool   `json:"assured"`
	Zone        uint16 `json:"zone"`
}

// flows lists the conntrack entries of the guarded Services, optionally for one client.
func (srv *Server) flows(w http.ResponseWriter, r *http.Request) {
	now := srv.state.Load()
	if now.Guard == nil {
		http.Error(w, "the guard is off: guard.enabled is false, or kubernetes.source is none; conntrack -L -p udp --dport 53 lists the flows", http.StatusConflict)
		return
	}
	if err := now.checkClient(r.FormValue("client")); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	found, err := now.Guard.Flows(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	flows, selected := []Flow{}, now.clientFilter(r.FormValue("client"))
	for _, f := range found {
		client, endpoint := f.Flow.Orig.Src, f.Flow.Reply.Src
		flow := Flow{
			Client: client.String(), Pod: now.Cluster.Clients[client.Addr()].Pod(),
			Frontend: f.Flow.Orig.Dst.String(), Endpoint: endpoint.String(),
			Service: f.Frontend.Service, Verdict: f.Verdict.String(), Reason: f.Reason.String(),
			Expires: int(f.Flow.Remaining.Seconds()), Assured: f.Flow.Assured, Zone: f.Flow.OriginalZone(),
		}
		if name := srv.endpointName(endpoint); name != flow.Endpoint {
			flow.EndpointPod = name
		}
		if selected(client.Addr(), flow.Pod) {
			flows = append(flows, flow)
		}
	}
	writeJSON(w, flows)
}
