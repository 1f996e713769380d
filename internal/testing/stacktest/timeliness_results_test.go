//go:build stack && linux

package stacktest

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"strings"

	"github.com/prometheus/common/model"
)

// forwardedPrefix begins a note that is a reason for forwarding.
const forwardedPrefix = "forwarded: "

// fleetResult is the response to an instant or range query with at most one series.
type fleetResult struct {
	values    map[model.Time]float64 // without NaN
	forwarded float64
	notes     []string
}

func (s *measuredSystem) queryFleet(path string) (fleetResult, error) {
	body, err := s.call(http.MethodGet, path, "")
	if err != nil {
		return fleetResult{}, err
	}
	result, err := parseFleetResult(body)
	if err != nil {
		return fleetResult{}, fmt.Errorf("%s of %s: %w", path, s.name, err)
	}
	return result, nil
}

func parseFleetResult(body []byte) (fleetResult, error) {
	var response struct {
		Data struct {
			Result []struct {
				Value  *model.SamplePair
				Values []model.SamplePair
			}
		}
		Infos, Warnings []string
	}
	if err := json.Unmarshal(body, &response); err != nil {
		return fleetResult{}, err
	}
	if n := len(response.Data.Result); n > 1 {
		return fleetResult{}, fmt.Errorf("the result has %d series, want at most one", n)
	}

	result := fleetResult{values: map[model.Time]float64{}}
	for _, series := range response.Data.Result {
		if series.Value != nil {
			series.Values = append(series.Values, *series.Value)
		}
		for _, sample := range series.Values {
			if !math.IsNaN(float64(sample.Value)) {
				result.values[sample.Timestamp] = float64(sample.Value)
			}
		}
	}

	for _, info := range response.Infos {
		if !strings.Contains(info, "come from the upstream") && !strings.Contains(info, "comes from the upstream") {
			continue
		}
		result.forwarded = 1
		var n, all float64
		if _, err := fmt.Sscanf(info, "%g of %g steps", &n, &all); err == nil {
			result.forwarded = n / all
			_, info, _ = strings.Cut(info, ": ")
		}
		result.notes = append(result.notes, forwardedPrefix+info)
	}
	for _, warning := range response.Warnings {
		result.notes = append(result.notes, "warning: "+warning)
	}
	return result, nil
}
