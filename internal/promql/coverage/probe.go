package coverage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/common/model"
	"go.yaml.in/yaml/v3"

	"github.com/distributed-median-tracker/dmt/window"
)

// API calls /api/v1/<path> of the upstream, and returns the field "data" of the response. If that has
// warnings, API returns the data together with an error that wraps ErrPartial.
type API func(ctx context.Context, path string, form url.Values) (json.RawMessage, error)

// ErrTooLarge means that a call or a survey has too many series.
var ErrTooLarge = errors.New("too many series to compare")

// ErrHanging means that the API has given up a call, and fails further ones at once until the upstream is back.
var ErrHanging = errors.New("the upstream Prometheus does not respond")

// ErrPartial means that a response may lack series, as when a store of Thanos is unavailable.
var ErrPartial = errors.New("the response of the upstream Prometheus has a warning")

// ignorePartial accepts a partial response. An upstream may warn for days, and a survey of the data that
// it still has is better than none.
func ignorePartial(err error) error {
	if errors.Is(err, ErrPartial) {
		return nil
	}
	return err
}

// configTTL is how long the upstream's external labels, or a failure to read them, are cached.
const configTTL = time.Minute

// prober reads from the upstream's API.
type prober struct {
	call   API
	config atomic.Pointer[upstreamConfig]
}

type upstreamConfig struct {
	Global struct {
		ExternalLabels map[string]string `yaml:"external_labels"`
	}
	readAt time.Time
}

// sampledSeries is an element of the result of a range query.
type sampledSeries struct {
	Metric map[string]string
	Values []model.SamplePair
}

func fetch[T any](ctx context.Context, call API, path string, span window.Span, form url.Values) (result T, err error) {
	if !span.Empty() {
		form.Set("start", strconv.FormatInt(span.From, 10))
		form.Set("end", strconv.FormatInt(span.To-1, 10)) // the API includes the end
	}

	data, err := call(ctx, path, form)
	if ignorePartial(err) != nil {
		return result, err
	}
	if err := json.Unmarshal(data, &result); err != nil {
		return result, fmt.Errorf("read %s of the upstream Prometheus: %w", path, err)
	}
	return result, err
}

// sample evaluates an expression at from, and at every step up to and including until.
func (p *prober) sample(ctx context.Context, expression string, from, until, step int64) ([]sampledSeries, error) {
	list, err := p.sampleStrictly(ctx, expression, from, until, step)
	return list, ignorePartial(err)
}

// sampleStrictly is like sample, but returns ErrPartial with the series of a partial response.
func (p *prober) sampleStrictly(ctx context.Context, expression string, from, until, step int64) ([]sampledSeries, error) {
	form := url.Values{
		"query":   {expression},
		"step":    {strconv.FormatInt(step, 10)},
		"nocache": {"1"}, // VictoriaMetrics would move the steps
	}
	span := window.Span{From: from, To: until + 1}

	data, err := fetch[struct{ Result []sampledSeries }](ctx, p.call, "query_range", span, form)
	return data.Result, err
}

func (p *prober) listSeries(ctx context.Context, selector string, span window.Span) ([]map[string]string, error) {
	form := url.Values{"match[]": {selector}}
	list, err := fetch[[]map[string]string](ctx, p.call, "series", span, form)
	return list, ignorePartial(err)
}

func (p *prober) listValues(ctx context.Context, label, selector string, span window.Span) ([]string, error) {
	form := url.Values{"match[]": {selector}}
	values, err := fetch[[]string](ctx, p.call, "label/"+label+"/values", span, form)
	return values, ignorePartial(err)
}

// externalLabels returns the last known external labels. Many upstreams do not serve their
// configuration, so a failure is no error: a survey then infers the labels.
func (p *prober) externalLabels(ctx context.Context, now time.Time) map[string]string {
	last := p.config.Load()
	if last != nil && now.Sub(last.readAt).Abs() < configTTL {
		return last.Global.ExternalLabels
	}

	next := &upstreamConfig{readAt: now}
	data, err := fetch[struct{ YAML string }](ctx, p.call, "status/config", window.Span{}, nil)
	if ignorePartial(err) == nil {
		err = yaml.Unmarshal([]byte(data.YAML), next)
	}
	if err != nil {
		next.Global.ExternalLabels = nil // invalid YAML may have set some
		if last != nil {
			next.Global = last.Global
		}
	}

	p.config.Store(next)
	return next.Global.ExternalLabels
}

// Edges returns the values of the label le in the upstream's series. They are not cached.
func (c *Cache) Edges(ctx context.Context, selector string, span window.Span) ([]string, error) {
	return c.upstream.listValues(ctx, "le", selector, span)
}
