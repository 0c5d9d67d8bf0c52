package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestReleaseNotes(t *testing.T) {
	for name, c := range map[string]struct {
		changelog string
		want      string // empty: the script must fail
	}{
		"the tag's section": {"## Unreleased\nc\n## v0.2.0 (May)\n### Cache\nb\n## v0.1.0\na\n", "### Cache\nb\n"},
		"unreleased":        {"## Unreleased\nb\n## v0.1.0\na\n", "b\n"},
		"no notes":          {"## Unreleased\n\n## v0.1.0\na\n", ""},
		"links": {
			"## v0.2.0\n[a](docs/a.md#b) [c](https://example.org/c)\n",
			"[a](https://example.com/r/blob/v0.2.0/docs/a.md#b) [c](https://example.org/c)\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			if err := os.CopyFS(filepath.Join(root, "scripts"), os.DirFS("../../scripts")); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(root, "CHANGELOG.md"), []byte(c.changelog), 0o600); err != nil {
				t.Fatal(err)
			}
			script := filepath.Join(root, "scripts", "release-notes.sh")
			got, err := exec.CommandContext(t.Context(), "bash", script, "v0.2.0", "https://example.com/r").Output()
			wantErr := c.want == ""
			if string(got) != c.want || (err != nil) != wantErr {
				t.Errorf("got %q, %v; want %q", got, err, c.want)
			}
		})
	}
}
