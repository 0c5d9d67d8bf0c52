package dnswire_test

import (
	"fmt"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// Read a query and refuse it.
func ExampleParseQuery() {
	name := []byte("\x03www\x07example\x00")
	query := dnswire.AppendQuery(nil, 7, dnswire.FlagRD, name, dnswire.TypeA, dnswire.ClassIN, nil)

	var q dnswire.Query
	if dnswire.ParseQuery(query, &q) == dnswire.Drop {
		return
	}
	reply := dnswire.AppendError(nil, query, &q, dnswire.RcodeRefused, dnswire.OPT{})
	fmt.Println(dnswire.IsResponseTo(reply, query), dnswire.Rcode(reply))
	// Output: true 5
}
