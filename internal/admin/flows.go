package admin

import (
	"context"
	"errors"
)

// Flow is a DNS flow of this node with the guard's verdict, as on the page /flows.
type Flow struct {
	Client   string `json:"client"`
	Frontend string `json:"frontend"`
	Endpoint string `json:"endpoint"`
	Service  string `json:"service"`
	Verdict  string `json:"verdict"`
	Reason   string `json:"reason"`
	Expires  int    `json:"expiresSeconds"`
	Assured  bool   `json:"assured"`
	Zone     uint16 `json:"zone"`
}

// flows lists the flows to the watched Services, and the pods whose queries take the
// ordinary path since none of them has been answered by it yet: of such a pod it is not
// known whether it may use DNS.
func (srv *Server) flows(ctx context.Context) ([]Flow, error) {
	now := srv.state.Load()
	if now.Guard == nil {
		return nil, errors.New("the guard is off: guard.enabled is false, or kubernetes.source is none; conntrack -L -p udp --dport 53 lists the flows")
	}
	found, err := now.Guard.Flows(ctx)
	if err != nil {
		return nil, err
	}
	flows := make([]Flow, 0, len(found))
	for _, f := range found {
		flows = append(flows, Flow{
			Client: f.Flow.Orig.Src.String(), Frontend: f.Flow.Orig.Dst.String(), Endpoint: f.Flow.Reply.Src.String(),
			Service: f.Frontend.Service, Verdict: f.Verdict.String(), Reason: f.Reason.String(),
			Expires: int(f.Flow.Remaining.Seconds()), Assured: f.Flow.Assured, Zone: f.Flow.OriginalZone(),
		})
	}
	t := now.Datapath
	if t == nil {
		return flows, nil
	}
	clients, err := t.Clients()
	for _, c := range clients {
		if !c.Proven {
			flows = append(flows, Flow{Client: c.Address.String(), Frontend: c.Server.String() + " on " + c.Link, Verdict: "unproven", Reason: "no-answer-yet"})
		}
	}
	return flows, err
}
