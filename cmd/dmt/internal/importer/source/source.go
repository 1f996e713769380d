// Package source reads raw samples from a running Prometheus or VictoriaMetrics, one request at a time.
package source

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"go.yaml.in/yaml/v3"

	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxRetryPause is about half of the time for which a request is retried. A longer one outlasts a slower restart
// of the source, and reports a lasting failure later.
const maxRetryPause = 32 * time.Second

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

// Source is a database of samples. It is safe for concurrent use.
type Source struct {
	client         *upstream.Client
	isPrometheus   bool
	externalLabels map[string]string

	mu     sync.Mutex // held during each request and its retries
	isDown bool       // the last request has used up its retries
}

// Open finds out which program a client talks to.
func Open(ctx context.Context, client *upstream.Client) (*Source, error) {
	s := &Source{client: client}

	// VictoriaMetrics imitates the status pages of Prometheus, so only their ways to read tell them apart.
	nothing := []Selector{{labels.MustNewMatcher(labels.MatchEqual, "__name__", "dmt_import_probe")}}
	span := window.Span{From: 1, To: 2}
	ignore := func(Series) error { return nil }
	probe := func() error { return s.readChunks(ctx, nothing, span, ignore) }
	err := probe()
	if statusOf(err) == http.StatusServiceUnavailable { // a wrong address should fail at once
		err = s.retry(ctx, probe)
	}
	if err != nil {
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

	// Mimir serves this page outside its prefix, and adds no labels.
	if err := s.call(ctx, "status/config", nil, &status); err != nil && statusOf(err) != http.StatusNotFound {
		return nil, err
	}
	if err := yaml.Unmarshal([]byte(status.YAML), &config); err != nil {
		return nil, fmt.Errorf("read the external labels of %s: %w", client, err)
	}

	s.isPrometheus = true
	s.externalLabels = config.Global.ExternalLabels
	return s, nil
}

// statusOf returns the HTTP status of a failed request, 0 for a failed connection, and -1 for any other error.
func statusOf(err error) int {
	if e, ok := errors.AsType[*upstream.Error](err); ok && !e.IsTimeout() {
		return e.ReceivedStatus
	}
	return -1
}

// retry repeats a request while its error may be temporary. Timeouts are left to the caller, which can ask for less.
func (s *Source) retry(ctx context.Context, request func() error) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	for pause := time.Second; ; pause *= 2 {
		err := request()
		status := statusOf(err)
		isTemporary := status == 0 || status == http.StatusTooManyRequests || status >= http.StatusInternalServerError || errors.Is(err, errBrokenStream)

		// A source that stays down must not cost each further name the whole wait.
		if !isTemporary || pause > maxRetryPause || s.isDown && pause > time.Second {
			s.isDown = isTemporary
			return err
		}

		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (s *Source) call(ctx context.Context, path string, form url.Values, data any) error {
	var res upstream.Response
	err := s.retry(ctx, func() (err error) {
		res, err = s.client.Call(ctx, path, form)
		return err
	})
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
	err = s.call(ctx, "label/__name__/values", selectionForm(nil, span), &names)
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
	// A chunk may reach beyond the span.
	clip := func(series Series) error {
		for i := range series.Chunks {
			c := &series.Chunks[i]
			c.MinMs = max(c.MinMs, span.From*1000+1)
			c.MaxMs = min(c.MaxMs, span.To*1000)
		}
		return visit(series)
	}

	if !s.isPrometheus {
		return s.exportInParts(ctx, selectors, span, clip)
	}
	return s.retry(ctx, func() error { return s.readChunks(ctx, selectors, span, clip) })
}
