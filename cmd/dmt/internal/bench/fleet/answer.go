package fleet

import (
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"
)

// tolerance is the relative difference that another order of additions may cause.
const tolerance = 1e-9

// Answer is a successful response to a Query, reduced to its numbers.
type Answer struct {
	// Summary is one line for people.
	Summary string

	numbers map[position]float64
}

// position names one number of an answer.
type position struct {
	series string // its labels, or a label value
	time   string
	part   string // of a histogram
}

func (p position) String() string { return strings.TrimSpace(p.series + " " + p.time + " " + p.part) }

// sample is a time and a number or histogram.
type sample [2]json.RawMessage

type resultSeries struct {
	Metric             map[string]string
	Value, Histogram   *sample
	Values, Histograms []sample
}

// ParseAnswer decodes the body of a response with status 200.
func ParseAnswer(body []byte) (*Answer, error) {
	var response struct {
		Data     json.RawMessage
		Warnings []string
	}
	if err := json.Unmarshal(body, &response); err != nil {
		return nil, fmt.Errorf("decode response: %w", err)
	}
	a := &Answer{numbers: map[position]float64{}}
	read := a.readSeries
	if strings.HasPrefix(string(response.Data), "[") {
		read = a.readLabelValues
	}
	if err := read(response.Data); err != nil {
		return nil, fmt.Errorf("decode result: %w", err)
	}
	for _, w := range response.Warnings {
		a.Summary += fmt.Sprintf("; warning: %.80s", w)
	}
	return a, nil
}

func (a *Answer) readLabelValues(data []byte) error {
	var values []string
	if err := json.Unmarshal(data, &values); err != nil {
		return err
	}
	for _, v := range values {
		a.numbers[position{series: v}]++
	}
	a.Summary = fmt.Sprintf("%d label values", len(values))
	return nil
}

func (a *Answer) readSeries(data []byte) error {
	var d struct{ Result []resultSeries }
	if err := json.Unmarshal(data, &d); err != nil {
		return err
	}
	points, last := 0, ""
	for i, s := range d.Result {
		samples := append(s.Values, s.Histograms...)
		for _, one := range []*sample{s.Value, s.Histogram} {
			if one != nil {
				samples = append(samples, *one)
			}
		}
		labels := "{" + strings.TrimSuffix(strings.TrimPrefix(fmt.Sprint(s.Metric), "map["), "]") + "}" // fmt sorts the keys
		for k, one := range samples {
			v, err := a.readSample(position{series: labels, time: string(one[0])}, one[1])
			if err != nil {
				return err
			}
			if i == 0 && k == len(samples)-1 {
				last = fmt.Sprintf(", last %.6g", v)
			}
		}
		points += len(samples)
	}
	a.Summary = fmt.Sprintf("%d series, %d points%s", len(d.Result), points, last)
	return nil
}

// readSample stores a number or a histogram, and returns the number or the histogram's count.
func (a *Answer) readSample(at position, value json.RawMessage) (float64, error) {
	if !strings.HasPrefix(string(value), "{") {
		return a.readNumber(at, "", value)
	}
	var h struct {
		Count, Sum json.RawMessage
		Buckets    [][4]json.RawMessage // boundary rule, lower edge, upper edge, count
	}
	if err := json.Unmarshal(value, &h); err != nil {
		return 0, err
	}
	for _, b := range h.Buckets {
		if _, err := a.readNumber(at, "bin "+string(b[1])+" to "+string(b[2]), b[3]); err != nil {
			return 0, err
		}
	}
	if _, err := a.readNumber(at, "sum", h.Sum); err != nil {
		return 0, err
	}
	return a.readNumber(at, "count", h.Count)
}

func (a *Answer) readNumber(at position, part string, quoted json.RawMessage) (float64, error) {
	at.part = part
	v, err := strconv.ParseFloat(strings.Trim(string(quoted), `"`), 64)
	a.numbers[at] = v
	return v, err
}

// Diff describes how two answers differ, and is empty if they agree. It ignores the order
// of series, warnings and rounding errors.
func (a *Answer) Diff(b *Answer) string {
	var shared, unequal int
	var worst float64
	var worstAt position
	for at, x := range a.numbers {
		y, ok := b.numbers[at]
		if !ok {
			continue
		}
		shared++
		if d := relativeDifference(x, y); d > tolerance {
			unequal++
			if d > worst {
				worst, worstAt = d, at
			}
		}
	}
	var parts []string
	if unequal > 0 {
		parts = append(parts, fmt.Sprintf("%d of %d numbers differ, by up to %.3g %% at %v", unequal, shared, 100*worst, worstAt))
	}
	if unpaired := len(a.numbers) + len(b.numbers) - 2*shared; unpaired > 0 {
		parts = append(parts, fmt.Sprintf("%d numbers are in only one answer", unpaired))
	}
	return strings.Join(parts, "; ")
}

func relativeDifference(x, y float64) float64 {
	if x == y || math.IsNaN(x) && math.IsNaN(y) {
		return 0
	}
	if d := math.Abs(x-y) / max(math.Abs(x), math.Abs(y)); !math.IsNaN(d) {
		return d
	}
	return math.Inf(1) // one of them is not finite
}
