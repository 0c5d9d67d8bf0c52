package status

import (
	_ "embed" // for the template
	"fmt"
	"html/template"
	"io"
	"strings"
	"time"
)

//go:embed status.html
var page string

// WriteHTML writes the status as a self-contained page without scripts.
func (s *Status) WriteHTML(out io.Writer) error {
	t, err := template.New("status").Funcs(template.FuncMap{"group": group, "percent": percent, "duration": duration, "short": short}).Parse(page)
	if err != nil {
		return err
	}
	return t.Execute(out, s)
}

// Chart is a sparkline of the last hour. It is one unit wide per minute, and 20 high.
type Chart struct {
	Title, Class string
	Now, Most    string
	Line         string // the points of an SVG polyline
	Last         int    // the x of the latest minute
	Minutes      []Point
}

// Point is the position and tooltip of a minute.
type Point struct {
	X    int
	Text string
}

const chartHeight = 20

// Charts returns the sparklines of the last hour.
func (s *Status) Charts() []Chart {
	number := func(v float64) string { return group(uint64(v)) }
	charts := []Chart{
		s.chart("Queries per minute", 10, number, func(m Minute) float64 { return float64(m.Queries) }),
		s.chart("Cache hit ratio", 100, func(v float64) string { return number(v) + "%" }, func(m Minute) float64 { return 100 * float64(m.Hits) / float64(max(1, m.Queries)) }),
		s.chart("Failures per minute", 10, number, func(m Minute) float64 { return float64(m.Failures) }),
		s.chart("Latency of misses", 0.01, duration, func(m Minute) float64 { return m.Wait }),
	}
	charts[2].Class = "failures"
	return charts
}

// chart plots one value per minute. The y axis ends at the maximum, or at floor if that is higher.
func (s *Status) chart(title string, floor float64, text func(float64) string, value func(Minute) float64) Chart {
	c := Chart{Title: title, Now: "–", Last: max(1, len(s.Hour)-1)}
	most := floor
	for _, m := range s.Hour {
		most = max(most, value(m))
	}
	var line strings.Builder
	for x, m := range s.Hour {
		v := value(m)
		fmt.Fprintf(&line, "%d,%.2f ", x, chartHeight*(1-v/most))
		c.Now = text(v)
		at := s.Time.Add(time.Duration(x-c.Last) * time.Minute)
		c.Minutes = append(c.Minutes, Point{x, at.Format("15:04  ") + c.Now})
	}
	c.Line, c.Most = line.String(), text(most)
	return c
}
