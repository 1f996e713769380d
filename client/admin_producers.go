package client

import (
	"context"
	"slices"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/idfilter"
)

// minFilteredProducers is the number of IDs below which they are smaller than the requests that would filter them.
const minFilteredProducers = 48

// FilterProducers shortens a list of up to 4096 producer IDs for Settled, at a fraction of its bytes. The result
// has every ID that Settled would have listed before the call, and usually no others. It is the whole list
// if that is short, or if the member is too old or too busy.
func (c *Client) FilterProducers(ctx context.Context, ids [][16]byte) ([][16]byte, error) {
	if len(ids) < minFilteredProducers {
		return ids, nil
	}

	// The first filter is empty. That suffices if the cluster has few producers, and otherwise yields their number.
	var matches *dmtv1.ProducerMatches
	for range 2 {
		filter := idfilter.New(ids, matches.GetTotal())
		request := &dmtv1.SettledRequest{Filter: &dmtv1.ProducerFilter{Bits: filter.Bits, Hashes: filter.Hashes}}
		res, err := callUnary(ctx, c, (*member).Settled, request)
		if err != nil {
			return nil, err
		}

		matches = res.GetMatches()
		if matches == nil || matches.GetComplete() {
			break
		}
	}
	if !matches.GetComplete() {
		return ids, nil
	}

	slices.Sort(matches.Fingerprints)
	return slices.DeleteFunc(slices.Clone(ids), func(id [16]byte) bool {
		_, found := slices.BinarySearch(matches.Fingerprints, idfilter.Fingerprint(id))
		return !found
	}), nil
}
