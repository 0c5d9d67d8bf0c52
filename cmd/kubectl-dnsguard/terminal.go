package main

import (
	"bytes"
	"io"
	"os"
	"unicode"

	"golang.org/x/term"
)

// printable replaces characters that could control a terminal, and invalid UTF-8. A Write must not
// end within a character.
type printable struct{ io.Writer }

func (w printable) Write(p []byte) (int, error) {
	_, err := w.Writer.Write(bytes.Map(func(r rune) rune {
		if unicode.IsGraphic(r) || r == '\n' || r == '\t' {
			return r
		}
		return unicode.ReplacementChar
	}, p))
	if err != nil {
		return 0, err
	}
	return len(p), nil
}

// terminalOf returns the unfiltered terminal behind a command's output, or nil if it is none.
func terminalOf(w io.Writer) io.Writer {
	filter, _ := w.(printable)
	if f, ok := filter.Writer.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		return f
	}
	return nil
}
