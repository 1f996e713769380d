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

// export reads the JSON export of VictoriaMetrics.
func (s *Source) export(ctx context.Context, selectors []Selector, span window.Span, visit func(Series) error) error {
	form := url.Values{
		"start":                 {strconv.FormatInt(span.From, 10)},
		"end":                   {strconv.FormatInt(span.To, 10)},
		"max_rows_per_line":     {"12000"},
		"deny_partial_response": {"1"},
	}
	for _, selector := range selectors {
		form.Add("match[]", "{"+strings.Join(lists.Map(selector, formatMatcher), ",")+"}")
	}

	header := http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
	return s.client.Stream(ctx, "export", header, []byte(form.Encode()), func(_ string, r io.Reader) error {
		return decodeExport(r, visit)
	})
}

// formatMatcher escapes a label name with backslashes, because older releases reject the quoted names of PromQL.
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
			return fmt.Errorf("the export is cut short or damaged; check the log of the source: %w", err)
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
// Older releases write NaN and Inf without quotes, so the line need not be valid JSON.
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
