package source

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/tidwall/gjson"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// samplesPerChunk is the size of Prometheus' chunks, which those of an export get too.
const samplesPerChunk = 120

// maxMatchers ends the division of an export that is refused for another reason than its size.
const maxMatchers = 32

// exportInParts divides the series in two for as long as their export is refused. A shorter span would not
// help, because VictoriaMetrics counts whole blocks against its limit on samples. Its option reduce_mem_usage
// has no limit, but can return wrong values.
func (s *Source) exportInParts(ctx context.Context, selectors []Selector, span window.Span, visit func(Series) error) error {
	refusal := s.retry(ctx, func() error { return s.export(ctx, selectors, span, visit) })
	if status := statusOf(refusal); status != http.StatusBadRequest && status != http.StatusUnprocessableEntity {
		return refusal
	}
	refusal = fmt.Errorf("VictoriaMetrics refuses the export; its log names the limit, such as -search.maxSamplesPerQuery: %w", refusal)

	for _, label := range []string{"le", "instance"} {
		var values []string
		if err := s.call(ctx, "label/"+label+"/values", selectionForm(selectors, span), &values); err != nil {
			return errors.Join(refusal, err)
		}
		if len(values) < 2 || len(selectors[0]) >= maxMatchers {
			continue
		}

		half := strings.Join(lists.Map(values[:len(values)/2], regexp.QuoteMeta), "|")
		for _, kind := range []labels.MatchType{labels.MatchRegexp, labels.MatchNotRegexp} {
			m := labels.MustNewMatcher(kind, label, half)
			part := lists.Map(selectors, func(x Selector) Selector { return append(slices.Clip(x), m) })
			if err := s.exportInParts(ctx, part, span, visit); err != nil {
				return err
			}
		}
		return nil
	}
	return refusal
}

func selectionForm(selectors []Selector, span window.Span) url.Values {
	form := url.Values{"start": {strconv.FormatInt(span.From, 10)}, "end": {strconv.FormatInt(span.To, 10)}}
	for _, selector := range selectors {
		form.Add("match[]", "{"+strings.Join(lists.Map(selector, formatMatcher), ",")+"}")
	}
	return form
}

// export reads the JSON export of VictoriaMetrics.
func (s *Source) export(ctx context.Context, selectors []Selector, span window.Span, visit func(Series) error) error {
	form := selectionForm(selectors, span)
	form.Set("max_rows_per_line", "12000")
	form.Set("deny_partial_response", "1")

	header := http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
	return s.client.Stream(ctx, "export", header, []byte(form.Encode()), func(_ string, r io.Reader) error {
		return decodeExport(r, visit)
	})
}

// formatMatcher escapes a label name with backslashes, because some releases of VictoriaMetrics reject the quoted names of PromQL.
func formatMatcher(m *labels.Matcher) string {
	var name strings.Builder
	for i, r := range m.Name {
		isPlain := r == '_' || 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || i > 0 && '0' <= r && r <= '9'
		if !isPlain {
			name.WriteByte('\\')
		}
		name.WriteRune(r)
	}
	return name.String() + m.Type.String() + strconv.Quote(m.Value)
}

func decodeExport(r io.Reader, visit func(Series) error) error {
	lines := bufio.NewScanner(r)
	lines.Buffer(make([]byte, 64<<10), maxFrameBytes)
	for lines.Scan() {
		series, err := decodeExportLine(lines.Text())
		if err != nil {
			return fmt.Errorf("%w: %w", errBrokenStream, err)
		}
		if err := visit(series); err != nil {
			return err
		}
	}
	return lines.Err()
}

// decodeExportLine decodes a line like this one:
//
//	{"metric":{"__name__":"x_sum","job":"shop"},"values":[1.5,null],"timestamps":[1700000000000,1700000015000]}
//
// Some releases of VictoriaMetrics write NaN and Inf without quotes, so the line need not be valid JSON.
func decodeExportLine(line string) (s Series, _ error) {
	var metric map[string]string
	if err := json.Unmarshal([]byte(gjson.Get(line, "metric").Raw), &metric); err != nil {
		return s, err
	}
	s.Labels = labels.FromMap(metric)

	values, times := splitList(gjson.Get(line, "values").Raw), splitList(gjson.Get(line, "timestamps").Raw)
	if len(values) != len(times) || !strings.HasSuffix(line, "]}") {
		return s, errors.New("a line lacks values or timestamps")
	}

	var chunk *Chunk
	var appender chunkenc.Appender
	for i := range times {
		at, timeErr := strconv.ParseInt(times[i], 10, 64)
		v, err := parseExportedValue(values[i])
		if err != nil || timeErr != nil {
			return s, errors.New("a value or timestamp is no number")
		}

		if i%samplesPerChunk == 0 || at < chunk.MaxMs {
			s.Chunks = append(s.Chunks, Chunk{MinMs: at, Data: chunkenc.NewXORChunk()})
			chunk = &s.Chunks[len(s.Chunks)-1]
			if appender, err = chunk.Data.Appender(); err != nil {
				return s, err
			}
		}
		appender.Append(0, at, v)
		chunk.MaxMs = at
	}
	return s, nil
}

func splitList(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == '[' || r == ']' || r == ' ' })
}

// parseExportedValue takes any NaN for a stale marker, because VictoriaMetrics stores no other.
func parseExportedValue(text string) (float64, error) {
	if text == "null" || text == "NaN" {
		return math.Float64frombits(value.StaleNaN), nil
	}
	return strconv.ParseFloat(strings.Trim(text, `"`), 64)
}
