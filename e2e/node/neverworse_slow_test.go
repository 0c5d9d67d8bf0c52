//go:build linux && (system || long)

package node

import (
	"fmt"
	"net/http"
	"os/exec"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

// A name that takes 400 ms is reinjected early, so both dnsguard and kube-dns respond. Clients that
// keep their socket must not notice.
func TestSlowNameGetsOneAnswer(t *testing.T) {
	t.Parallel()
	clients := map[string]func(*node) (lookUp func(name string)){
		"next datagram": (*node).nextDatagramClient,
		"nginx":         (*node).nginxClient,
	}
	for name, newClient := range clients {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withControl(t, func(t *testing.T, guarded bool) {
				n := newCoreDNSNode(t, testbed.KubeadmCorefile)
				d := n.startIf(guarded, noAccessCheck)
				lookUp := newClient(n)
				must(t, n.external.Server.SetFaults(testbed.Faults{Delay: 400 * time.Millisecond}))

				const enough = 4
				lookups := 0
				await(t, "several slow lookups", func() bool {
					lookups++
					lookUp(fmt.Sprintf("n%d.uncached.example.com", lookups))
					if guarded {
						return d.metric("dnsguard_intercept_bypassed_total", `reason="early"`) >= enough
					}
					return lookups >= enough
				})
			})
		})
	}
}

// nextDatagramClient keeps one socket, and expects the next datagram to answer its latest query.
func (n *node) nextDatagramClient() (lookUp func(name string)) {
	t := n.t
	socket, err := n.pod.Dial(t.Context(), "udp", clusterIP4.String())
	must(t, err)
	t.Cleanup(func() { _ = socket.Close() })
	conn := &dns.Conn{Conn: socket}
	return func(name string) {
		query := new(dns.Msg).SetQuestion(dns.Fqdn(name), dns.TypeA)
		must(t, conn.SetDeadline(time.Now().Add(eventually)))
		must(t, conn.WriteMsg(query))
		response, err := conn.ReadMsg()
		must(t, err)
		if response.Id != query.Id || len(response.Answer) != 1 {
			t.Fatalf("the query for %s got:\n%v", name, response)
		}
	}
}

// nginxConfig resolves the Host of each request, and proxies it to port 8080 there.
const nginxConfig = `
daemon off;
master_process off;
pid /run/nginx.pid;
error_log stderr warn;
events {}
http {
	access_log off;
	client_body_temp_path /run/body;
	fastcgi_temp_path /run/fastcgi;
	proxy_temp_path /run/proxy;
	scgi_temp_path /run/scgi;
	uwsgi_temp_path /run/uwsgi;
	resolver %v ipv6=off;
	server {
		listen 8080;
		return 204;
	}
	server {
		listen 80;
		location / { proxy_pass http://$host:8080; }
	}
}
`

// nginxClient has nginx resolve names under uncached.example.com, and expects it to log no error.
func (n *node) nginxClient() (lookUp func(name string)) {
	t := n.t
	path, err := exec.LookPath("nginx")
	if err != nil {
		hostenv.Missing(t, err)
	}
	_, err = n.pod.Run(t.Context(), "", "ip", "address", "add", uncachedAddr, "dev", "lo")
	must(t, err)
	var log logBuffer
	_, err = n.pod.Start(testbed.Command{
		Path:   path,
		Args:   []string{"-e", "stderr", "-c", "/run/nginx.conf"},
		Files:  map[string][]byte{"nginx.conf": fmt.Appendf(nil, nginxConfig, clusterIP4)},
		Stderr: &log,
	})
	must(t, err)

	transport := &http.Transport{DialContext: n.pod.Dial, DisableKeepAlives: true}
	get := func(host string) error {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://127.0.0.1/", http.NoBody)
		must(t, err)
		req.Host = host
		resp, err := transport.RoundTrip(req)
		if err != nil {
			return fmt.Errorf("%w; nginx logged: %s", err, &log)
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusNoContent || log.String() != "" {
			return fmt.Errorf("%s: %s; nginx logged: %s", host, resp.Status, &log)
		}
		return nil
	}
	awaitNoError(t, func() error { return get(uncachedAddr) })
	return func(name string) { must(t, get(name)) }
}
