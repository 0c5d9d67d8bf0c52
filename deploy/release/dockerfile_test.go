//go:build linux

package main

import (
	"archive/tar"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"golang.org/x/sys/unix"
)

var built = flag.String("built", "", "an `archive` of the Dockerfile's image, from docker save")

// TestDockerfile checks that the Dockerfile has the instructions that reproduce the release's
// image. With -built, it also compares the two images.
func TestDockerfile(t *testing.T) {
	labels := (&release{repository: "$REPOSITORY", version: "$VERSION"}).labels() // the build's arguments
	licenses, err := readLicenses(t.Context(), "../..")
	if err != nil {
		t.Fatal(err)
	}
	released, err := newImage("amd64", nil, licenses, labels)
	if err != nil {
		t.Fatal(err)
	}
	want := describeImage(t, released)

	goVersion := regexp.MustCompile(`(?m)^go (\d+\.\d+)`).FindStringSubmatch(readSource(t, "go.mod"))[1]
	instructions := []string{
		"ARG GO_IMAGE=docker.io/library/golang:" + goVersion,
		"ENV " + strings.Join(want.Env, " "),
		"USER " + want.User,
		fmt.Sprintf("ENTRYPOINT %q", want.Entrypoint),
	}
	for name, value := range labels {
		instructions = append(instructions, fmt.Sprintf("LABEL %s=%q", name, value))
	}
	for name, f := range want.Files {
		switch {
		case name == "/"+licenseDir: // see TestLicenses
			instructions = append(instructions, "COPY --from=build /out"+name+" "+name)
		case len(f.Capabilities) > 0:
			instructions = append(instructions,
				"COPY --from=verify /out/"+path.Base(name)+" "+name,
				"ENV CAPABILITIES="+setcapText(f.Capabilities))
		case f.UID != 0:
			instructions = append(instructions, fmt.Sprintf("RUN install -d -o %d -g %d /out%s", f.UID, f.GID, name))
		}
	}
	lines := strings.Split(readSource(t, "Dockerfile"), "\n")
	for _, instruction := range instructions {
		if !slices.Contains(lines, instruction) {
			t.Errorf("the Dockerfile lacks the line: %s", instruction)
		}
	}

	if *built != "" {
		img, err := tarball.ImageFromPath(*built, nil)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(want, describeImage(t, img)); diff != "" {
			t.Errorf("the images differ (-release +Dockerfile):\n%s", diff)
		}
	}
}

// TestLicenses runs the Dockerfile's command, which must collect the same texts as the release.
func TestLicenses(t *testing.T) {
	want, err := readLicenses(t.Context(), "../..")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"LICENSE", "LICENSE.GPL-2.0", "LICENSE.MIT", "github.com/hashicorp/golang-lru/v2/simplelru/LICENSE_list"} {
		if len(want[path.Join(licenseDir, name)]) == 0 {
			t.Errorf("the release lacks %s", name)
		}
	}

	out := t.TempDir()
	script := regexp.MustCompile(`(?m)^RUN (.*/out/licenses(?:.*\\\n)*.*)`).FindStringSubmatch(readSource(t, "Dockerfile"))[1]
	cmd := exec.CommandContext(t.Context(), "sh", "-c", strings.ReplaceAll(script, "/out/", out+"/"))
	cmd.Dir = "../.."
	if text, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, text)
	}
	got := map[string][]byte{}
	err = fs.WalkDir(os.DirFS(out), ".", func(name string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			got[name], err = os.ReadFile(filepath.Join(out, name))
		}
		return err
	})
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v; the texts differ (-release +Dockerfile):\n%s", err, diff)
	}
}

func TestDockerignore(t *testing.T) {
	var included []string
	for line := range strings.SplitSeq(readSource(t, ".dockerignore"), "\n") {
		if name, ok := strings.CutPrefix(line, "!"); ok {
			included = append(included, name)
		}
	}
	want := append([]string{"LICENSE", "go.mod", "go.sum"}, sourceDirs()...)
	if diff := cmp.Diff(want, included); diff != "" {
		t.Errorf("the sources differ (-release +.dockerignore):\n%s", diff)
	}
}

// readSource returns a file in the repository's root.
func readSource(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("..", "..", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// imageDescription is what must not depend on how an image was built.
type imageDescription struct {
	User                 string
	Entrypoint, Cmd, Env []string
	Files                map[string]fileDescription // by absolute path
}

type fileDescription struct {
	Mode         os.FileMode
	UID, GID     int
	Capabilities []byte // the attribute security.capability
}

func describeImage(t *testing.T, img v1.Image) imageDescription {
	t.Helper()
	file, err := img.ConfigFile()
	if err != nil {
		t.Fatal(err)
	}
	d := imageDescription{
		User:       file.Config.User,
		Entrypoint: file.Config.Entrypoint,
		Cmd:        file.Config.Cmd,
		Env:        file.Config.Env,
		Files:      map[string]fileDescription{},
	}

	content := mutate.Extract(img)
	defer func() { _ = content.Close() }()
	files := tar.NewReader(content)
	for {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			return d
		}
		if err != nil {
			t.Fatal(err)
		}
		d.Files[path.Join("/", h.Name)] = fileDescription{
			Mode:         h.FileInfo().Mode(),
			UID:          h.Uid,
			GID:          h.Gid,
			Capabilities: []byte(h.PAXRecords["SCHILY.xattr.security.capability"]),
		}
	}
}

// setcapText formats the permitted set and the effective bit of a struct vfs_cap_data for
// setcap(8).
func setcapText(data []byte) string {
	names := map[int]string{
		unix.CAP_NET_BIND_SERVICE: "cap_net_bind_service",
		unix.CAP_NET_ADMIN:        "cap_net_admin",
		unix.CAP_NET_RAW:          "cap_net_raw",
		unix.CAP_SYS_RESOURCE:     "cap_sys_resource",
		unix.CAP_PERFMON:          "cap_perfmon",
		unix.CAP_BPF:              "cap_bpf",
	}
	permitted := binary.LittleEndian.Uint64(slices.Concat(data[4:8], data[12:16]))
	var set []string
	for bit := range 64 {
		if permitted&(1<<bit) == 0 {
			continue
		}
		name, ok := names[bit]
		if !ok {
			name = fmt.Sprintf("<capability %d>", bit)
		}
		set = append(set, name)
	}

	const effective = 1 // VFS_CAP_FLAGS_EFFECTIVE
	if data[0]&effective != 0 {
		return strings.Join(set, ",") + "=ep"
	}
	return strings.Join(set, ",") + "=p"
}
