package main

import (
	"fmt"
	"io"
	"strings"
	"sync"
)

// progress shows on one line of a terminal how many nodes have been queried. It is safe for
// concurrent use.
type progress struct {
	terminal io.Writer
	total    int

	mu    sync.Mutex
	done  int
	width int // of the line, which never gets shorter
}

// add counts n more nodes, and redraws the line.
func (p *progress) add(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done += n
	line := fmt.Sprintf("queried %d of %d nodes; interrupt to see the results so far", p.done, p.total)
	p.width = len(line)
	fmt.Fprint(p.terminal, "\r"+line)
}

// erase overwrites the line with spaces, which also works on consoles without escape sequences.
func (p *progress) erase() {
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprint(p.terminal, "\r"+strings.Repeat(" ", p.width)+"\r")
}
