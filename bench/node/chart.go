//go:build linux

package main

import (
	"fmt"
	"html"
	"strings"
)

// Dimensions of the chart, in pixels. It is narrow so that its text stays legible on a phone.
const (
	chartWidth = 380
	margin     = 14
	barLeft    = 182 // leaves room for the longest label in a wide font, such as DejaVu Sans
	barWidth   = 130 // of a panel's largest value
	barHeight  = 13
	lineHeight = 18
	panelGap   = 12
)

// The chart has its own background, because a page's theme can differ from the one that the browser reports.
const chartStyle = "<style>\n" +
	"text { font: 13px system-ui, sans-serif; fill: #1f2328 }\n" +
	".heading { font-size: 14px } .heading, text.dnsguard { font-weight: 600 } .unit { opacity: 0.7 }\n" +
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

// panel compares the variants in one row of a scenario. Lower values are better.
type panel struct {
	heading, quantity string
	scenario          string
	row               row
	unit              string    // follows each value
	extra             []variant // beyond the four that every panel shows
}

func panels() []panel {
	const badLookups = "Lookups that fail or take 5 s"
	return []panel{
		{
			heading:  "The cache hangs: the first minute",
			quantity: badLookups,
			scenario: "hung",
			row:      badShare,
			unit:     "%",
		},
		{
			heading:  "CoreDNS is down, and client pods are new",
			quantity: badLookups,
			scenario: "new-pods",
			row:      badShare,
			unit:     "%",
		},
		{
			heading:  "CoreDNS restarts without the API server",
			quantity: badLookups + ", with musl",
			scenario: "unsynced-musl",
			row:      badShare,
			unit:     "%",
		},
		{
			heading:  "A typical node",
			quantity: "Upstream queries per 1,000 lookups",
			scenario: "ttl30",
			row:      upstream,
			extra:    []variant{noCorefileDNSGuard},
		},
		{
			heading:  "A mesh node with 100 sidecars",
			quantity: "CPU of cache and clients, share of one core",
			scenario: "mesh",
			row:      totalLoad,
			unit:     "%",
		},
	}
}

// bar is a variant's result in a panel.
type bar struct {
	variant variant
	value   float64
	label   string // the value with its unit
}

func (p panel) bars(results runResults) (bars []bar) {
	for _, v := range append([]variant{noCache, nodeLocal, tunedNodeLocal, dnsguard}, p.extra...) {
		value := results[p.scenario].median(p.row, v)
		bars = append(bars, bar{variant: v, value: value, label: withCommas(value, p.row.digits) + p.unit})
	}
	return bars
}

// canvas draws SVG elements on a line of text, from the top down.
type canvas struct {
	svg      strings.Builder
	baseline int
}

func (c *canvas) text(class string, x int, s string) {
	fmt.Fprintf(&c.svg, "<text class=%q x=\"%d\" y=\"%d\">%s</text>\n", class, x, c.baseline, html.EscapeString(s))
}

// bar draws b to the scale on which largest fills barWidth.
func (c *canvas) bar(b bar, largest float64) {
	class := "peer"
	if b.variant.isDNSGuard() {
		class = "dnsguard"
	}
	width := barWidth * b.value / largest
	c.text(class, margin, b.variant.String())
	fmt.Fprintf(&c.svg, "<rect class=%q x=\"%d\" y=\"%d\" width=\"%.1f\" height=\"%d\"/>\n",
		class, barLeft, c.baseline-barHeight+2, width, barHeight)
	c.text(class, barLeft+int(width)+6, b.label)
}

// chart draws the README's panels as SVG.
func chart(results runResults) string {
	var c canvas
	for _, p := range panels() {
		c.baseline += panelGap + lineHeight
		c.text("heading", margin, p.heading)
		c.baseline += lineHeight
		c.text("unit", margin, p.quantity)

		bars := p.bars(results)
		largest := 1.0
		for _, b := range bars {
			largest = max(largest, b.value)
		}
		for _, b := range bars {
			c.baseline += lineHeight
			c.bar(b, largest)
		}
	}

	height := c.baseline + margin
	title := html.EscapeString(chartSummary(results))
	// The margin below the card separates it from the text that follows on a phone.
	return fmt.Sprintf(chartFrame, chartWidth, height+margin, title, chartStyle, chartWidth-1, height-1, &c.svg)
}

// chartSummary describes the chart for screen readers.
func chartSummary(results runResults) string {
	var sentences []string
	for _, p := range panels() {
		var scores []string
		for _, b := range p.bars(results) {
			scores = append(scores, fmt.Sprintf("%v %s", b.variant, b.label))
		}
		sentences = append(sentences, fmt.Sprintf("%s. %s: %s.", p.heading, p.quantity, strings.Join(scores, "; ")))
	}
	return strings.Join(sentences, " ")
}
