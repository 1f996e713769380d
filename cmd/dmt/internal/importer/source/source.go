// Package source reads raw samples from a running Prometheus or VictoriaMetrics, one request at a time.
package source

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strconv"

	"github.com/prometheus/prometheus/model/labels"
	"go.yaml.in/yaml/v3"

	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/window"
)

// Selector selects the series that meet all its matchers.
type Selector []*labels.Matcher

// Matches reports whether s selects a series.
func (s Selector) Matches(l labels.Labels) bool {
	return !slices.ContainsFunc(s, func(m *labels.Matcher) bool { return !m.Matches(l.Get(m.Name)) })
}

// Series holds some chunks of a series. Its labels include the external ones.
type Series struct {
	Labels labels.Labels
	Chunks []Chunk
}

// Source is a database of samples. It is not safe for concurrent use.
type Source struct {
	client         *upstream.Client
	isPrometheus   bool
	externalLabels map[string]string
}

// Open finds out which program a client talks to.
func Open(ctx context.Context, client *upstream.Client) (*Source, error) {
	s := &Source{client: client}

	// VictoriaMetrics imitates the status pages of Prometheus, so only their ways to read tell them apart.
	nothing := []Selector{{labels.MustNewMatcher(labels.MatchEqual, "__name__", "dmt_import_probe")}}
	span := window.Span{From: 1, To: 2}
	ignore := func(Series) error { return nil }
	if err := s.readChunks(ctx, nothing, span, ignore); err != nil {
		if s.export(ctx, nothing, span, ignore) != nil {
			return nil, fmt.Errorf("neither the remote read of Prometheus nor the export of VictoriaMetrics works: %w", err)
		}
		return s, nil
	}

	var status struct{ YAML string }
	var config struct {
		Global struct {
			ExternalLabels map[string]string `yaml:"external_labels"`
		}
	}
	if err := s.call(ctx, "status/config", nil, &status); err != nil {
		return nil, err
	}
	if err := yaml.Unmarshal([]byte(status.YAML), &config); err != nil {
		return nil, fmt.Errorf("read the external labels of %s: %w", client, err)
	}

	s.isPrometheus = true
	s.externalLabels = config.Global.ExternalLabels
	return s, nil
}

func (s *Source) call(ctx context.Context, path string, form url.Values, data any) error {
	res, err := s.client.Call(ctx, path, form)
	if err == nil && len(res.Warnings) > 0 {
		err = fmt.Errorf("the response may be incomplete: %s", res.Warnings[0])
	}
	if err == nil {
		err = json.Unmarshal(res.Data, data)
	}
	if err != nil {
		return fmt.Errorf("read /api/v1/%s: %w", path, err)
	}
	return nil
}

// HasNativeHistograms reports whether the source can store native histograms.
func (s *Source) HasNativeHistograms() bool { return s.isPrometheus }

// Names returns the names of the series in a span, and maybe others.
func (s *Source) Names(ctx context.Context, span window.Span) (names []string, err error) {
	form := url.Values{"start": {strconv.FormatInt(span.From, 10)}, "end": {strconv.FormatInt(span.To, 10)}}
	err = s.call(ctx, "label/__name__/values", form, &names)
	return names, err
}

// Types returns the types that the current targets declare for each name, such as "counter".
func (s *Source) Types(ctx context.Context) (map[string][]string, error) {
	types := make(map[string][]string)
	if !s.isPrometheus {
		return types, nil
	}

	var metadata map[string][]struct{ Type string }
	err := s.call(ctx, "metadata", nil, &metadata)
	for name, list := range metadata {
		for _, m := range list {
			types[name] = append(types[name], m.Type)
		}
	}
	return types, err
}

// Read visits the selected series with their samples after span.From, up to and including span.To. Those
// are the samples whose values were measured in the span.
//
// It may visit a series several times, with chunks in any order that may overlap. It may also visit series
// that differ from the selected ones in an external label. An error of visit ends the request.
func (s *Source) Read(ctx context.Context, selectors []Selector, span window.Span, visit func(Series) error) error {
	read := s.export
	if s.isPrometheus {
		read = s.readChunks
	}

	// A chunk may reach beyond the span.
	return read(ctx, selectors, span, func(series Series) error {
		for i := range series.Chunks {
			c := &series.Chunks[i]
			c.MinMs = max(c.MinMs, span.From*1000+1)
			c.MaxMs = min(c.MaxMs, span.To*1000)
		}
		return visit(series)
	})
}
