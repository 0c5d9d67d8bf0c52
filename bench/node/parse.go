//go:build linux

package main

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// readReports returns the scenarios' tables from the reports in the repository at root, with each
// median as the only seed. The pages are made from these, and not from a run's own figures, because
// a page shows the results of several runs.
func readReports(root string) (runResults, error) {
	tables := runResults{}
	for _, path := range []string{reportPath, typicalReportPath} {
		text, err := os.ReadFile(filepath.Join(root, path))
		if err != nil {
			return nil, err
		}
		for paragraph := range strings.SplitSeq(string(text), "\n\n") {
			if strings.HasPrefix(paragraph, "| ") {
				name, f := parseTable(paragraph)
				tables[name] = f
			}
		}
	}

	return tables, nil
}

// parseTable returns the numbers in the variants' columns of a Markdown table. Its name is that of
// the scenario in its first cell, or else that whole cell.
func parseTable(text string) (name string, f figures) {
	var lines [][]string
	for line := range strings.Lines(text) {
		lines = append(lines, strings.Split(strings.Trim(line, "| \n"), " | "))
	}
	headings := lines[0]
	name, _, _ = strings.Cut(strings.TrimPrefix(headings[0], "`"), "`")

	f = figures{}
	for _, cells := range lines[1:] {
		values := make([][]float64, numVariants)
		for v := range numVariants {
			column := slices.Index(headings, v.String())
			if column < 1 || column >= len(cells) {
				continue
			}
			if value, err := strconv.ParseFloat(cells[column], 64); err == nil {
				values[v] = []float64{value}
			}
		}
		f[cells[0]] = values
	}
	return name, f
}
