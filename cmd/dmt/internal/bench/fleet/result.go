package fleet

import (
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"
)

// relativeTolerance is the largest relative difference at which two results still count as equal.
// It allows for the rounding errors of adding in a different order.
const relativeTolerance = 1e-9

// Result is a successful response to a Query, reduced to its numbers.
type Result struct {
	// Summary is a one-line description of the response.
	Summary string

	numbersByPosition map[positionInResult]float64
}

// positionInResult identifies one number in a query result.
type positionInResult struct {
	seriesLabels   string // labels of the series, or one label value if the request listed label values
	timestamp      string
	histogramField string // part of a histogram sample: "count", "sum" or a bin's range; empty for a float sample
}

func (k positionInResult) String() string {
	return strings.TrimSpace(k.seriesLabels + " " + k.timestamp + " " + k.histogramField)
}

// rawSample is the JSON of a timestamp and of its value, which is a number or a histogram.
type rawSample [2]json.RawMessage

type resultSeries struct {
	Metric             map[string]string
	Value, Histogram   *rawSample
	Values, Histograms []rawSample
}

// ParseResult decodes the body of a query response with status 200.
func ParseResult(body []byte) (*Result, error) {
	var response struct {
		Data     json.RawMessage
		Warnings []string
	}
	if err := json.Unmarshal(body, &response); err != nil {
		return nil, fmt.Errorf("decode response: %w", err)
	}
	r := &Result{numbersByPosition: map[positionInResult]float64{}}
	read := r.readSeries
	if strings.HasPrefix(string(response.Data), "[") {
		read = r.readLabelValues
	}
	if err := read(response.Data); err != nil {
		return nil, fmt.Errorf("decode result: %w", err)
	}
	for _, w := range response.Warnings {
		r.Summary += fmt.Sprintf("; warning: %.80s", w)
	}
	return r, nil
}

func (r *Result) readLabelValues(data []byte) error {
	var values []string
	if err := json.Unmarshal(data, &values); err != nil {
		return err
	}
	for _, v := range values {
		r.numbersByPosition[positionInResult{seriesLabels: v}]++
	}
	r.Summary = fmt.Sprintf("%d label values", len(values))
	return nil
}

func (r *Result) readSeries(data []byte) error {
	var d struct{ Result []resultSeries }
	if err := json.Unmarshal(data, &d); err != nil {
		return err
	}
	points, last := 0, ""
	for i, s := range d.Result {
		samples := append(s.Values, s.Histograms...)
		for _, one := range []*rawSample{s.Value, s.Histogram} {
			if one != nil {
				samples = append(samples, *one)
			}
		}
		// fmt prints map keys in sorted order, so the text is canonical
		labels := "{" + strings.TrimSuffix(strings.TrimPrefix(fmt.Sprint(s.Metric), "map["), "]") + "}"
		for k, one := range samples {
			v, err := r.readSample(positionInResult{seriesLabels: labels, timestamp: string(one[0])}, one[1])
			if err != nil {
				return err
			}
			if i == 0 && k == len(samples)-1 {
				last = fmt.Sprintf(", last %.6g", v)
			}
		}
		points += len(samples)
	}
	r.Summary = fmt.Sprintf("%d series, %d points%s", len(d.Result), points, last)
	return nil
}

// readSample decodes a float or histogram sample, and stores its numbers in r. It returns the
// float, or the histogram's count.
func (r *Result) readSample(at positionInResult, value json.RawMessage) (float64, error) {
	if !strings.HasPrefix(string(value), "{") {
		return r.readNumber(at, "", value)
	}
	var h struct {
		Count, Sum json.RawMessage
		Buckets    [][4]json.RawMessage // each bucket is: boundary rule, lower edge, upper edge, count
	}
	if err := json.Unmarshal(value, &h); err != nil {
		return 0, err
	}
	for _, b := range h.Buckets {
		if _, err := r.readNumber(at, "bin "+string(b[1])+" to "+string(b[2]), b[3]); err != nil {
			return 0, err
		}
	}
	if _, err := r.readNumber(at, "sum", h.Sum); err != nil {
		return 0, err
	}
	return r.readNumber(at, "count", h.Count)
}

func (r *Result) readNumber(at positionInResult, part string, quoted json.RawMessage) (float64, error) {
	at.histogramField = part
	v, err := strconv.ParseFloat(strings.Trim(string(quoted), `"`), 64)
	r.numbersByPosition[at] = v
	return v, err
}

// Diff describes how two results differ, and returns "" if they agree. It ignores warnings,
// rounding errors and the order of the series.
func (r *Result) Diff(other *Result) string {
	var shared, unequal int
	var worst float64
	var worstAt positionInResult
	for at, x := range r.numbersByPosition {
		y, ok := other.numbersByPosition[at]
		if !ok {
			continue
		}
		shared++
		if d := relativeDifference(x, y); d > relativeTolerance {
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
	if unpaired := len(r.numbersByPosition) + len(other.numbersByPosition) - 2*shared; unpaired > 0 {
		parts = append(parts, fmt.Sprintf("%d numbers are in only one result", unpaired))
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
	return math.Inf(1) // x or y is infinite or NaN
}
