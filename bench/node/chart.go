//go:build linux

package main

import (
	"fmt"
	"html"
	"strings"
)

// Dimensions of the chart, in pixels. It has two panels in a row, and is as wide as GitHub's
// README.
const (
	panelWidth  = 405
	panelHeight = 156
	chartWidth  = 2*panelWidth + margin
	margin      = 16
	barLeft     = 188 // leaves room for the longest label in a wide font, such as DejaVu Sans
	barWidth    = 130 // of 100%
	barHeight   = 14
	lineHeight  = 22
)

// The chart has its own background, because a page's theme can differ from the one that the browser
// reports.
const chartStyle = "<style>\n" +
	"text { font: 14px system-ui, sans-serif; fill: #1f2328 }\n" +
	".heading { font-size: 16px } .heading, text.dnsguard { font-weight: 600 } .unit { opacity: 0.7 }\n" +
	".card { fill: #fff; stroke: #d1d9e0 } " +
	"rect.peer { fill: #818b98 } rect.dnsguard { fill: #0969da }\n" +
	"@media (prefers-color-scheme: dark) {\n" +
	"  text { fill: #f0f6fc } .card { fill: #0d1117; stroke: #3d444d } " +
	"rect.dnsguard { fill: #4493f8 }\n" +
	"}\n" +
	"</style>\n"

// chartFrame is the document around the bars and labels.
const chartFrame = `<svg xmlns="http://www.w3.org/2000/svg" role="img" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d">
<title>%s</title>
%s<rect class="card" x="0.5" y="0.5" width="%d" height="%d" rx="6"/>
%s</svg>
`

// chartQuantity is what all panels show.
const chartQuantity = "Lookups that fail or take 5 s"

// panel compares the variants in one incident.
type panel struct{ heading, scenario string }

func panels() []panel {
	return []panel{
		{"5% of packets are lost", "lossy"},
		{"A dead CoreDNS pod is still an endpoint", "dead"},
		{"All CoreDNS pods are down", "outage"},
		{"The first minute after the cache hangs", "hung"},
	}
}

// bar is a variant's result in a panel.
type bar struct {
	variant variant
	percent float64
}

func (b bar) label() string { return withCommas(b.percent, 1) + "%" }

func (p panel) bars(results runResults) (bars []bar) {
	for _, v := range []variant{noCache, nodeLocal, tunedNodeLocal, dnsguard} {
		bars = append(bars, bar{variant: v, percent: results[p.scenario].median(badShare, v)})
	}
	return bars
}

// canvas draws SVG elements on a line of text. Coordinates are relative to the panel's left edge.
type canvas struct {
	svg      strings.Builder
	left     int
	baseline int
}

func (c *canvas) text(class string, x int, s string) {
	fmt.Fprintf(&c.svg, "<text class=%q x=\"%d\" y=\"%d\">%s</text>\n",
		class, c.left+x, c.baseline, html.EscapeString(s))
}

func (c *canvas) bar(b bar) {
	class := "peer"
	if b.variant.isDNSGuard() {
		class = "dnsguard"
	}
	width := barWidth * b.percent / 100
	c.text(class, margin, b.variant.String())
	fmt.Fprintf(&c.svg, "<rect class=%q x=\"%d\" y=\"%d\" width=\"%.1f\" height=\"%d\"/>\n",
		class, c.left+barLeft, c.baseline-barHeight+2, width, barHeight)
	c.text(class, barLeft+int(width)+6, b.label())
}

// chart draws the README's panels as SVG.
func chart(results runResults) string {
	var c canvas
	for i, p := range panels() {
		c.left = i % 2 * panelWidth
		c.baseline = i/2*panelHeight + 2*margin
		c.text("heading", margin, p.heading)
		c.baseline += lineHeight
		c.text("unit", margin, chartQuantity)
		for _, b := range p.bars(results) {
			c.baseline += lineHeight
			c.bar(b)
		}
	}

	height := c.baseline + margin
	title := html.EscapeString(chartSummary(results))
	return fmt.Sprintf(chartFrame, chartWidth, height, title, chartStyle, chartWidth-1, height-1, &c.svg)
}

// chartSummary describes the chart for screen readers.
func chartSummary(results runResults) string {
	sentences := []string{chartQuantity + "."}
	for _, p := range panels() {
		var scores []string
		for _, b := range p.bars(results) {
			scores = append(scores, b.variant.String()+" "+b.label())
		}
		sentences = append(sentences, fmt.Sprintf("%s: %s.", p.heading, strings.Join(scores, "; ")))
	}
	return strings.Join(sentences, " ")
}
