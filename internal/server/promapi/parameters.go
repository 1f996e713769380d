package promapi

import (
	"math"
	"strconv"
	"time"

	"github.com/prometheus/common/model"

	"github.com/distributed-median-tracker/dmt/window"
)

// parseCommonParameters parses the parameters that all endpoints accept. It sets p.resultLimit and
// returns the request's timeout. A negative limit and a timeout of 0 or less set no limit. They are
// removed from the form, because the upstream would fail on them.
func (p *apiRequest) parseCommonParameters() (timeout time.Duration, err error) {
	if text := p.form.Get("limit"); text != "" {
		if p.resultLimit, err = strconv.Atoi(text); err != nil {
			return 0, badRequestErrorf("limit: %.40q is not an integer", text)
		}
		if p.resultLimit < 0 {
			p.resultLimit = 0
			p.form.Del("limit")
		}
	}
	// lookback_delta is validated here, but used only by the upstream Prometheus
	if p.form.Get("lookback_delta") != "" {
		if _, err := p.durationParameter("lookback_delta"); err != nil {
			return 0, err
		}
	}
	if p.form.Get("timeout") == "" {
		return requestTimeout, nil
	}
	if timeout, err = p.durationParameter("timeout"); timeout <= 0 {
		p.form.Del("timeout")
		return requestTimeout, err
	}
	return min(timeout, requestTimeout), err
}

// durationParameter parses a parameter given in fractional seconds or as a duration such as 1m30s.
func (p *apiRequest) durationParameter(name string) (time.Duration, error) {
	text := p.form.Get(name)
	if seconds, err := strconv.ParseFloat(text, 64); err == nil && math.Abs(seconds) < math.MaxInt64/float64(time.Second) {
		return time.Duration(math.Round(seconds * float64(time.Second))), nil
	}
	if d, err := model.ParseDuration(text); err == nil {
		return time.Duration(d), nil
	}
	// unlike the Prometheus syntax, dmt's duration syntax accepts fractions such as 1.5h
	d, err := window.ParseDuration(text)
	if err != nil {
		return 0, badRequestErrorf("%s: %.40q is neither seconds nor a duration like 1m", name, text)
	}
	return d, nil
}

// The Prometheus API client sends these timestamps for an unbounded range. Package time cannot
// parse their years.
const (
	minTimeText = "-292273086-05-16T16:47:06Z"
	maxTimeText = "292277025-08-18T07:12:54.999999999Z"
)

// timeParameter parses a parameter given in fractional Unix seconds or in RFC 3339, and returns
// Unix milliseconds. It clamps the time to the range that dmt can store.
func (p *apiRequest) timeParameter(name string, fallback int64) (ms int64, err error) {
	text := p.form.Get(name)
	seconds, err := strconv.ParseFloat(text, 64)
	switch {
	case text == "":
		return fallback, nil
	case text == minTimeText:
		return window.MinTime * 1000, nil
	case text == maxTimeText:
		return window.MaxTime * 1000, nil
	case err == nil && !math.IsNaN(seconds):
		return int64(math.Round(min(max(seconds, float64(window.MinTime)), float64(window.MaxTime)) * 1000)), nil
	}
	t, err := time.Parse(time.RFC3339Nano, text)
	if err != nil {
		return 0, badRequestErrorf("%s: %.40q is neither unix seconds nor a time like 2026-11-23T10:00:00Z", name, text)
	}
	return t.UnixMilli(), nil
}
