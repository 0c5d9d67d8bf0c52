//go:build linux

package main

import (
	"fmt"
	"html"
	"strings"
)

const chartTitle = "Lookups that fail or take 5 s"

// Dimensions of the chart, in pixels. It is narrow so that its text stays legible on a phone.
const (
	chartWidth = 420
	margin     = 14
	barLeft    = 196
	barWidth   = 150 // of 100%
	barHeight  = 16
	lineHeight = 22
)

// The chart has its own background, because a page's theme can differ from the one that the browser reports.
const chartStyle = "<style>\n" +
	"text { font: 14px system-ui, sans-serif; fill: #1f2328 }\n" +
	".title { font-size: 17px } .title, .heading, text.dnsguard { font-weight: 600 }\n" +
	".card { fill: #fff; stroke: #d1d9e0 } .track { fill: #eff2f5 } " +
	"rect.peer { fill: #818b98 } rect.dnsguard { fill: #0969da }\n" +
	"@media (prefers-color-scheme: dark) {\n" +
	"  text { fill: #f0f6fc } .card { fill: #0d1117; stroke: #3d444d } " +
	".track { fill: #212830 } rect.dnsguard { fill: #4493f8 }\n" +
	"}\n" +
	"</style>\n"

// chartFrame is the document around the bars and labels.
const chartFrame = `<svg xmlns="http://www.w3.org/2000/svg" role="img" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d">
<title>%s</title>
%s<rect class="card" x="0.5" y="0.5" width="%d" height="%d" rx="6"/>
%s</svg>
`

func chartVariants() []variant { return []variant{noCache, nodeLocal, tunedNodeLocal, dnsguard} }

// chart draws the share of bad lookups in each incident as SVG.
func chart(results runResults) string {
	var b strings.Builder
	y := margin + barHeight
	text := func(class string, x int, s string) {
		fmt.Fprintf(&b, "<text class=%q x=\"%d\" y=\"%d\">%s</text>\n", class, x, y, html.EscapeString(s))
	}
	bar := func(class string, share float64) {
		fmt.Fprintf(&b, "<rect class=%q x=\"%d\" y=\"%d\" width=\"%.1f\" height=\"%d\"/>\n",
			class, barLeft, y-barHeight+3, share*barWidth, barHeight)
	}

	text("title", margin, chartTitle)
	for _, s := range incidents() {
		y += lineHeight * 3 / 2
		text("heading", margin, s.title)
		for _, v := range chartVariants() {
			percent := results[s.name].median(badShare, v)
			class := "peer"
			if v == dnsguard {
				class = "dnsguard"
			}
			y += lineHeight
			text(class, margin, v.String())
			bar("track", 1)
			bar(class, percent/100)
			text(class, barLeft+barWidth+8, fmt.Sprintf("%.1f%%", percent))
		}
	}

	height := y + margin
	title := html.EscapeString(chartSummary(results))
	return fmt.Sprintf(chartFrame, chartWidth, height, title, chartStyle, chartWidth-1, height-1, &b)
}

// chartSummary describes the chart for screen readers.
func chartSummary(results runResults) string {
	sentences := []string{chartTitle + "."}
	for _, s := range incidents() {
		var scores []string
		for _, v := range chartVariants() {
			scores = append(scores, fmt.Sprintf("%v %.1f%%", v, results[s.name].median(badShare, v)))
		}
		sentences = append(sentences, fmt.Sprintf("%s: %s.", s.title, strings.Join(scores, ", ")))
	}
	return strings.Join(sentences, " ")
}
