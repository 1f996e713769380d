package coverage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/common/model"
	"go.yaml.in/yaml/v3"

	"github.com/distributed-median-tracker/dmt/window"
)

// API calls /api/v1/<path> of the upstream, and returns the field "data" of the response. If that has
// warnings or is marked as partial, API returns the data together with an error that wraps ErrPartial.
type API func(ctx context.Context, path string, form url.Values) (json.RawMessage, error)

// ErrTooLarge means that a call or a survey has too many series.
var ErrTooLarge = errors.New("too many series to compare")

// ErrHanging means that the API has given up a call, and fails further ones at once until the upstream is back.
var ErrHanging = errors.New("the upstream Prometheus does not respond")

// ErrPartial means that a response may lack series, as when a store of Thanos is unavailable. It accompanies
// the data of the response, which shows that samples exist, but not that others do not.
var ErrPartial = errors.New("the response of the upstream Prometheus may be partial")

var errNoProof = fmt.Errorf("%w: it was not evaluated at the requested time; "+
	"any proxy in front of VictoriaMetrics must pass on the parameter nocache", ErrPartial)

// ignorePartial returns err, unless it still comes with data.
func ignorePartial(err error) error {
	if errors.Is(err, ErrPartial) {
		return nil
	}
	return err
}

const (
	// proofTerm is part of every query. Its result must be the evaluation time, and shows that the other
	// terms were evaluated then too. A constant would not: VictoriaMetrics replaces the results of the last
	// 30 s with earlier ones, and drops them only if there are none.
	proofTerm  = `label_replace(vector(time()), "` + proofLabel + `", "time", "", "")`
	proofLabel = "dmt_proof"

	// maxExpressionBytes limits the parts of an expression that grow with the series. That is about 70
	// questions with different times. VictoriaMetrics rejects expressions above 16 KiB, and a smaller value
	// needs more calls.
	maxExpressionBytes = 12 << 10
)

// configTTL is how long the upstream's configuration, or a failure to read it, is cached.
const configTTL = time.Minute

// prober reads from the upstream's API.
type prober struct {
	call   API
	config atomic.Pointer[upstreamConfig]
}

type upstreamConfig struct {
	Global globalConfig
	readAt time.Time
}

type globalConfig struct {
	ExternalLabels map[string]string `yaml:"external_labels"`

	// Prometheus always shows this setting. VictoriaMetrics also serves a configuration, but never has it.
	EvaluationInterval string `yaml:"evaluation_interval"`
}

// sampledSeries is an element of the result of a query.
type sampledSeries struct {
	Metric map[string]string
	Value  model.SamplePair   // of an instant query
	Values []model.SamplePair // of a range query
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

// sample evaluates an expression at from, and at every step up to and including until. VictoriaMetrics
// hides the present from such a query, so that needs sampleAt.
func (p *prober) sample(ctx context.Context, expression string, from, until, step int64) ([]sampledSeries, error) {
	form := url.Values{"step": {strconv.FormatInt(step, 10)}}
	return p.query(ctx, "query_range", expression, window.Span{From: from, To: until + 1}, form)
}

// sampleAt evaluates an expression at one time.
func (p *prober) sampleAt(ctx context.Context, expression string, at int64) ([]sampledSeries, error) {
	form := url.Values{"time": {strconv.FormatInt(at, 10)}}
	return p.query(ctx, "query", expression, window.Span{}, form)
}

// query evaluates an expression beside proofTerm. Without a valid proof, the result is partial.
func (p *prober) query(ctx context.Context, path, expression string, span window.Span, form url.Values) ([]sampledSeries, error) {
	form.Set("query", expression+" or "+proofTerm)
	form.Set("nocache", "1") // VictoriaMetrics would move the steps, and a recent instant query by 30 s

	data, err := fetch[struct{ Result []sampledSeries }](ctx, p.call, path, span, form)
	if ignorePartial(err) != nil {
		return nil, err
	}

	i := slices.IndexFunc(data.Result, func(s sampledSeries) bool { return s.Metric[proofLabel] != "" })
	if i < 0 {
		return data.Result, cmp.Or(err, errNoProof)
	}
	if !data.Result[i].isProof() {
		err = cmp.Or(err, errNoProof)
	}
	return slices.Delete(data.Result, i, i+1), err
}

// isProof reports whether the value of each point is its own time.
func (s sampledSeries) isProof() bool {
	points := s.Values
	if len(points) == 0 {
		points = []model.SamplePair{s.Value}
	}
	return !slices.ContainsFunc(points, func(p model.SamplePair) bool {
		return p.Timestamp == 0 || float64(p.Value) != float64(p.Timestamp.Unix())
	})
}

func (p *prober) listSeries(ctx context.Context, selector string, span window.Span) ([]map[string]string, error) {
	form := url.Values{"match[]": {selector}}
	return fetch[[]map[string]string](ctx, p.call, "series", span, form)
}

func (p *prober) listValues(ctx context.Context, label, selector string, span window.Span) ([]string, error) {
	form := url.Values{"match[]": {selector}}
	return fetch[[]string](ctx, p.call, "label/"+label+"/values", span, form)
}

// readConfig returns the last known configuration. Many upstreams do not serve theirs, so a failure is no
// error: a survey then infers the external labels.
func (p *prober) readConfig(ctx context.Context, now time.Time) globalConfig {
	last := p.config.Load()
	if last != nil && now.Sub(last.readAt).Abs() < configTTL {
		return last.Global
	}

	next := &upstreamConfig{readAt: now}
	data, err := fetch[struct{ YAML string }](ctx, p.call, "status/config", window.Span{}, nil)
	if ignorePartial(err) == nil {
		err = yaml.Unmarshal([]byte(data.YAML), next)
	}
	if err != nil {
		next.Global = globalConfig{} // invalid YAML may have set a part
		if last != nil {
			next.Global = last.Global
		}
	}

	p.config.Store(next)
	return next.Global
}

// Edges returns the values of the label le in the upstream's series. They are not cached.
// An error that wraps ErrPartial comes with some of them.
func (c *Cache) Edges(ctx context.Context, selector string, span window.Span) ([]string, error) {
	return c.upstream.listValues(ctx, "le", selector, span)
}
