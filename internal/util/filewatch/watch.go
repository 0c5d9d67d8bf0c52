package filewatch

import (
	"context"
	"path/filepath"
	"syscall"
	"time"

	"github.com/fsnotify/fsnotify"

	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

const (
	// settle is the delay after an event, because files are often written in several
	// steps.
	settle = 20 * time.Millisecond
	// interval is the polling period for changes that inotify misses: a new parent
	// directory, a network file system, or exhausted fs.inotify.max_user_instances.
	interval = time.Second
	// refresh bounds the delay for changes that stat(2) does not show.
	refresh = time.Minute
)

// Watch calls changed immediately, after each change of the file at path, and at least
// once a minute, until ctx is canceled. The file need not exist.
func Watch(ctx context.Context, path string, changed func()) {
	var events <-chan fsnotify.Event
	var lost <-chan error
	notify, err := fsnotify.NewWatcher()
	if err == nil {
		defer func() { _ = notify.Close() }()
		events, lost = notify.Events, notify.Errors
	}
	var last state
	var called time.Time
	for ctx.Err() == nil {
		if notify != nil {
			addWatches(notify, path)
		}
		// Stat before the callback, so that a change during it is noticed.
		if now := stateOf(path); now != last || time.Since(called) >= refresh {
			last, called = now, time.Now()
			changed()
		}
		select {
		case <-ctx.Done():
		case <-time.After(ctxtime.UntilTick(interval)):
		case <-lost: //nolint:errcheck // any error means that events were lost
		case <-events:
			time.Sleep(settle)
		}
	}
}

// addWatches watches the directories of path and of its symlink target. Earlier
// directories stay watched until they are deleted; a spurious event only costs a stat.
func addWatches(notify *fsnotify.Watcher, path string) {
	_ = notify.Add(filepath.Dir(path)) // it may not exist yet
	if file, err := filepath.EvalSymlinks(path); err == nil {
		_ = notify.Add(filepath.Dir(file))
	}
}

// state identifies a version of a file. It is zero if the file does not exist.
type state struct {
	device, inode uint64
	size          int64
	changed       syscall.Timespec
}

func stateOf(path string) state {
	var s syscall.Stat_t
	if err := syscall.Stat(path, &s); err != nil {
		return state{}
	}
	return state{s.Dev, s.Ino, s.Size, s.Ctim}
}
