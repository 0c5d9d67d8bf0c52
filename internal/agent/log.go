//go:build linux

package agent

import (
	"io"
	"log/slog"
	"os"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/internal/config"
)

func newHandler(w io.Writer, format config.LogFormat, level slog.Leveler) slog.Handler {
	opts := &slog.HandlerOptions{Level: level}
	if format == config.LogText || (format == config.LogAuto && isTerminal(w)) {
		return slog.NewTextHandler(w, opts)
	}
	return slog.NewJSONHandler(w, opts)
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	return err == nil
}
