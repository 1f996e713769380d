package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
)

// statusError reports an HTTP response whose status is not 2xx.
type statusError struct {
	code int
	body []byte
}

func (e *statusError) Error() string {
	return fmt.Sprintf("status %d: %.200s", e.code, bytes.TrimSpace(e.body))
}

// doRequest sends an HTTP request with the access token, and returns the body of a successful
// response.
func (b *scenarioRun) doRequest(req *http.Request) ([]byte, error) {
	res, err := b.authenticatedTransport().RoundTrip(req)
	if err != nil {
		return nil, err
	}
	body, err := io.ReadAll(res.Body)
	if err := errors.Join(err, res.Body.Close()); err != nil {
		return nil, err
	}
	if res.StatusCode/100 != 2 {
		return nil, &statusError{res.StatusCode, body}
	}
	return body, nil
}

func (b *scenarioRun) httpGet(ctx context.Context, url string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	return b.doRequest(req)
}

// scrapeMetrics returns the Prometheus metrics of the member at a URL, keyed by name and labels.
func (b *scenarioRun) scrapeMetrics(ctx context.Context, member string) (map[string]float64, error) {
	body, err := b.httpGet(ctx, member+"/metrics")
	if err != nil {
		return nil, fmt.Errorf("read metrics: %w", err)
	}
	metrics := map[string]float64{}
	for line := range strings.Lines(string(body)) {
		blank := strings.LastIndexByte(line, ' ')
		if blank < 0 || line[0] == '#' {
			continue
		}
		if metrics[line[:blank]], err = strconv.ParseFloat(strings.TrimSpace(line[blank:]), 64); err != nil {
			return nil, fmt.Errorf("read metric %s: %w", line[:blank], err)
		}
	}
	return metrics, nil
}
