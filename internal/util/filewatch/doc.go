// Package filewatch reports changes to a file.
//
// It compares stat(2) results after each inotify event, and also once a second. That covers files
// written in place, files replaced by rename(2), and the symlinks of a mounted ConfigMap. The
// callback can be called without a change, but never concurrently.
package filewatch
