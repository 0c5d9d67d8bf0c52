package cache

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// TestScripts runs each file of testdata in virtual time.
func TestScripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if len(files) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) { runScript(t, file) })
	}
}

// script interprets one file. # starts a comment. The file begins with optional settings:
//
//	SIZE bytes
//	ZONE name [positive=D] [negative=D] [stale=D]
//
// Each step starts with "STEP n", in ascending order:
//
//	ANSWER name type [rcode] [aa|ad|tc|do|cd|opt|opt-first|uncompressed] [key=name]
//	    [repeat N] section RR      the records, indented; %d counts from 0 to N-1
//	QUERY name type [do|ad|cd|nord|edns=N|keepalive] [limit=N] [tcp]
//	STALE, PEEK                    like QUERY, using Cache.Stale and Cache.Peek
//	FAIL name type [ede=N] [text=word]
//	FLOOD n positive|negative|failure [ttl=N] [from=N]    stores <i>.flood.example
//	TOUCH n [from=N]               looks up the same names
//	INVALIDATE zone
//	EXPIRE zone
//	TIME +D
//	ZONE ...                       changes the policy
//	CHECK what=value ...           checks Stats and the last result; also <= and >=
type script struct {
	t     *testing.T
	file  string
	line  int
	step  int
	size  int64
	zones dnswire.Zones[TTLPolicy]
	cache *Cache
	facts map[string]string
	// pending is the ANSWER whose indented records are being read.
	pending *pendingAnswer
}

type pendingAnswer struct {
	msg      *dns.Msg
	keyName  string
	do, cd   bool
	opt      bool
	optFirst bool
}

func runScript(t *testing.T, file string) {
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var lines []string
	for in := bufio.NewScanner(f); in.Scan(); {
		lines = append(lines, in.Text())
	}
	synctest.Test(t, func(t *testing.T) {
		clusterLimits := TTLPolicy{Positive: 30 * time.Second, Negative: 2 * time.Second, Stale: 5 * time.Minute}
		s := &script{
			t:     t,
			file:  file,
			facts: map[string]string{},
			size:  1 << 20,
			zones: dnswire.Zones[TTLPolicy]{
				"\x00":                     testLimits,
				"\x07cluster\x05local\x00": clusterLimits,
			},
		}
		checks := 0
		for i, line := range lines {
			s.line = i + 1
			line, _, _ = strings.Cut(line, "#")
			words := strings.Fields(line)
			if len(words) == 0 {
				continue
			}
			if line[0] == ' ' || line[0] == '\t' {
				s.record(words)
				continue
			}
			s.finishAnswer()
			if words[0] == "STEP" {
				n := s.int(words[1])
				if n <= s.step {
					s.fatalf("step %d after step %d", n, s.step)
				}
				s.step = n
				s.start()
				words = words[2:]
			} else if s.cache != nil {
				s.fatalf("%s must be in a STEP", words[0])
			}
			if words[0] == "CHECK" {
				checks++
			}
			s.do(words[0], words[1:])
		}
		s.finishAnswer()
		if checks == 0 {
			s.fatalf("the script has no CHECK")
		}
		audit(t, s.cache)
	})
}

func (s *script) fatalf(format string, args ...any) {
	s.t.Helper()
	s.t.Fatalf("%s:%d: %s", s.file, s.line, fmt.Sprintf(format, args...))
}

func (s *script) int(word string) int {
	n, err := strconv.Atoi(word)
	if err != nil {
		s.fatalf("%v", err)
	}
	return n
}

func (s *script) duration(word string) time.Duration {
	d, err := time.ParseDuration(word)
	if err != nil {
		s.fatalf("%v", err)
	}
	return d
}

// start creates the cache before the first step.
func (s *script) start() {
	if s.cache != nil {
		return
	}
	c, err := New(s.size)
	if err != nil {
		s.fatalf("%v", err)
	}
	s.cache = c
}

func (s *script) policy() Policy {
	return Policy{TTL: func(name []byte) TTLPolicy {
		limits, _ := s.zones.Match(name)
		return limits
	}}
}

// inZone returns a predicate for the names in a zone.
func (s *script) inZone(text string) func(name string) bool {
	zone := s.name(text)
	return func(name string) bool { return dnswire.IsSubdomain([]byte(name), zone) }
}

func (s *script) do(verb string, args []string) {
	s.t.Helper()
	switch verb {
	case "SIZE", "ZONE":
		s.configure(verb, args)
	case "ANSWER":
		s.answer(args)
	case "QUERY", "STALE", "PEEK":
		s.query(verb, args)
	case "FAIL":
		s.fail(args)
	case "FLOOD", "TOUCH":
		s.flood(verb, args)
	case "INVALIDATE":
		removed := s.cache.Invalidate(s.inZone(args[0]))
		s.facts["removed"] = strconv.Itoa(removed)
	case "EXPIRE":
		s.cache.Expire(s.inZone(args[0]), s.cache.Now())
	case "TIME":
		time.Sleep(s.duration(args[0]))
	case "CHECK":
		s.check(args)
	default:
		s.fatalf("unknown step %s", verb)
	}
}

func (s *script) configure(verb string, args []string) {
	if verb == "SIZE" {
		s.size = int64(s.int(args[0]))
	} else {
		var zone TTLPolicy
		for _, arg := range args[1:] {
			name, value, _ := strings.Cut(arg, "=")
			d := s.duration(value)
			switch name {
			case "positive":
				zone.Positive = d
			case "negative":
				zone.Negative = d
			case "stale":
				zone.Stale = d
			default:
				s.fatalf("unknown cap %s", name)
			}
		}
		s.zones[string(s.name(args[0]))] = zone
	}
}
