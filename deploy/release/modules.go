package main

import (
	"bytes"
	"debug/buildinfo"

	cdx "github.com/CycloneDX/cyclonedx-go"
)

// modules returns a CycloneDX SBOM from a binary's build information.
func modules(binary []byte, version string) ([]byte, error) {
	info, err := buildinfo.Read(bytes.NewReader(binary))
	if err != nil {
		return nil, err
	}
	component := func(path, version, sum string) cdx.Component {
		purl := "pkg:golang/" + path + "@" + version
		c := cdx.Component{BOMRef: purl, Type: cdx.ComponentTypeLibrary, Name: path, Version: version, PackageURL: purl}
		if sum != "" {
			c.Properties = &[]cdx.Property{{Name: "go.sum", Value: sum}}
		}
		return c
	}
	bom := cdx.NewBOM()
	product := component(info.Main.Path, version, "")
	product.Type = cdx.ComponentTypeApplication
	bom.Metadata = &cdx.Metadata{Component: &product}
	list := []cdx.Component{component("std", info.GoVersion, "")}
	for _, dep := range info.Deps {
		if dep.Replace != nil {
			dep = dep.Replace
		}
		list = append(list, component(dep.Path, dep.Version, dep.Sum))
	}
	bom.Components = &list
	var out bytes.Buffer
	err = cdx.NewBOMEncoder(&out, cdx.BOMFileFormatJSON).SetPretty(true).Encode(bom)
	return out.Bytes(), err
}
