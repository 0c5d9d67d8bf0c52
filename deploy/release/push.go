package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/partial"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// The media types of a chart in an OCI registry:
// https://helm.sh/docs/topics/registries/#helm-chart-manifest.
const (
	chartConfigType  types.MediaType = "application/vnd.cncf.helm.config.v1+json"
	chartContentType types.MediaType = "application/vnd.cncf.helm.chart.content.v1.tar+gzip"
)

// push writes the image and then the chart to the registry, and prints each as NAME:TAG@DIGEST.
func (r *release) push(out io.Writer) error {
	login := remote.WithAuthFromKeychain(authn.DefaultKeychain)
	image, err := name.NewTag(r.taggedImage())
	if err != nil {
		return err
	}
	chart := image.Repo(path.Dir(image.RepositoryStr()), "charts", r.chart.Name).Tag(r.chart.Version)
	if !isRelease(r.version) {
		installed, err := appVersionOf(chart, login)
		if err != nil {
			return fmt.Errorf("check whether the chart %v is a release: %w", chart, err)
		}
		if isRelease(installed) {
			return fmt.Errorf("-push would make the chart %v install %s instead of %s: "+
				"use a new -version such as v0.2.0", chart, r.version, installed)
		}
	}

	digest, err := r.pushImage(image, login)
	if err != nil {
		return fmt.Errorf("push the image %v: %w", image, err)
	}
	if _, err := fmt.Fprintf(out, "%v@%v\n", image, digest); err != nil {
		return err
	}

	digest, err = r.pushChart(chart, login)
	if err != nil {
		return fmt.Errorf("push the chart %v: %w\nThe image was pushed. Create the chart's repository if your "+
			"registry requires that, or install the chart from its file, %s", chart, err, filepath.Base(r.chart.file))
	}
	_, err = fmt.Fprintf(out, "%v@%v\n", chart, digest)
	return err
}

// appVersionOf returns the version that a chart in the registry installs, or "" if there is no such
// chart.
func appVersionOf(tag name.Tag, login remote.Option) (string, error) {
	chart, err := remote.Image(tag, login)
	if isAbsent(err) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	config, err := chart.RawConfigFile()
	if err != nil {
		return "", err
	}
	var metadata struct{ AppVersion string }
	err = json.Unmarshal(config, &metadata)
	return metadata.AppVersion, err
}

// isAbsent reports whether err is a registry's response for a missing tag. Some registries deny
// access to a repository that does not exist, or reject its name. A login that may push but not
// pull looks the same.
func isAbsent(err error) bool {
	statuses := []int{http.StatusNotFound, http.StatusUnauthorized, http.StatusForbidden, http.StatusBadRequest}
	response, ok := errors.AsType[*transport.Error](err)
	return ok && slices.Contains(statuses, response.StatusCode)
}

// pushImage writes one image for all architectures.
func (r *release) pushImage(tag name.Tag, login remote.Option) (v1.Hash, error) {
	index := mutate.IndexMediaType(mutate.AppendManifests(empty.Index, r.images...), types.OCIImageIndex)
	// Registries describe an index by its own annotations, not by its images' labels.
	return put(tag, mutate.Annotations(index, r.labels()), login)
}

// pushChart writes what "helm push" would. Helm's client is not used, because it reads other
// credentials than the image's.
func (r *release) pushChart(tag name.Tag, login remote.Option) (v1.Hash, error) {
	metadata, err := json.Marshal(r.chart.Metadata)
	if err != nil {
		return v1.Hash{}, err
	}
	archive, err := os.ReadFile(r.chart.file)
	if err != nil {
		return v1.Hash{}, err
	}

	var blobs []v1.Descriptor
	for _, blob := range []v1.Layer{
		static.NewLayer(metadata, chartConfigType),
		static.NewLayer(archive, chartContentType),
	} {
		if err := remote.WriteLayer(tag.Repository, blob, login); err != nil {
			return v1.Hash{}, err
		}
		descriptor, err := partial.Descriptor(blob)
		if err != nil {
			return v1.Hash{}, err
		}
		blobs = append(blobs, *descriptor)
	}
	return put(tag, artifact{v1.Manifest{
		SchemaVersion: 2,
		MediaType:     types.OCIManifestSchema1,
		Config:        blobs[0],
		Layers:        blobs[1:],
		Annotations:   map[string]string{sourceLabel: r.repository},
	}}, login)
}

// artifact is a manifest whose blobs are already in the registry.
type artifact struct{ manifest v1.Manifest }

func (a artifact) RawManifest() ([]byte, error)        { return json.Marshal(a.manifest) }
func (a artifact) MediaType() (types.MediaType, error) { return a.manifest.MediaType, nil }

// put writes a manifest and returns its digest.
func put(tag name.Tag, manifest remote.Taggable, login remote.Option) (v1.Hash, error) {
	if err := remote.Push(tag, manifest, login); err != nil {
		return v1.Hash{}, err
	}
	return partial.Digest(manifest)
}
