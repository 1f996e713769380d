package promapi

import (
	"math"
	"strconv"
	"time"

	"github.com/prometheus/common/model"

	"github.com/distributed-median-tracker/dmt/window"
)

// commonParameters sets p.limit, and returns the time that the request may take.
func (p *request) commonParameters(path string) (timeout time.Duration, err error) {
	if text := p.form.Get("limit"); text != "" {
		if p.limit, err = strconv.Atoi(text); err != nil || p.limit < 0 && path != "metadata" { // there it means no limit
			return 0, invalid("limit: %.40q is not a whole number from 0 on", text)
		}
	}
	if p.form.Get("lookback_delta") != "" { // only the upstream uses it
		if _, err := p.durationParameter("lookback_delta"); err != nil {
			return 0, err
		}
	}
	if p.form.Get("timeout") == "" {
		return requestTimeout, nil
	}
	timeout, err = p.durationParameter("timeout")
	return min(timeout, requestTimeout), err
}

// durationParameter reads seconds with a fraction, or a duration such as 1m30s.
func (p *request) durationParameter(name string) (time.Duration, error) {
	text := p.form.Get(name)
	if seconds, err := strconv.ParseFloat(text, 64); err == nil && math.Abs(seconds) < math.MaxInt64/float64(time.Second) {
		return time.Duration(math.Round(seconds * float64(time.Second))), nil
	}
	if d, err := model.ParseDuration(text); err == nil {
		return time.Duration(d), nil
	}
	d, err := window.ParseDuration(text) // which also has fractions, as in 1.5h
	if err != nil {
		return 0, invalid("%s: %.40q is neither seconds nor a duration like 1m", name, text)
	}
	return d, nil
}

// The API client of Prometheus sends these for all time. Package time cannot parse their years.
const (
	earliestText = "-292273086-05-16T16:47:06Z"
	latestText   = "292277025-08-18T07:12:54.999999999Z"
)

// timeParameter reads Unix seconds with a fraction, or RFC 3339. It clamps the time to the years
// that dmt can store.
func (p *request) timeParameter(name string, fallback int64) (ms int64, err error) {
	text := p.form.Get(name)
	seconds, err := strconv.ParseFloat(text, 64)
	switch {
	case text == "":
		return fallback, nil
	case text == earliestText:
		return window.MinTime * 1000, nil
	case text == latestText:
		return window.MaxTime * 1000, nil
	case err == nil && !math.IsNaN(seconds):
		return int64(math.Round(min(max(seconds, float64(window.MinTime)), float64(window.MaxTime)) * 1000)), nil
	}
	t, err := time.Parse(time.RFC3339Nano, text)
	if err != nil {
		return 0, invalid("%s: %.40q is neither unix seconds nor a time like 2026-11-23T10:00:00Z", name, text)
	}
	return t.UnixMilli(), nil
}
