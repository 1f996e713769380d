package client

import (
	"context"
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/idfilter"
)

// minFilteredProducers is the number of IDs below which they are smaller than the requests that would filter them.
const minFilteredProducers = 48

func (c internalClient) Settled(ctx context.Context, ids [][16]byte) (*dmtv1.SettledResponse, error) {
	request := &dmtv1.SettledRequest{Producers: make([][]byte, len(ids))}
	for i := range ids {
		request.Producers[i] = ids[i][:]
	}

	res, err := callUnary(ctx, c.Client, (*member).Settled, request)
	if err == nil && slices.ContainsFunc(res.GetProducers(), func(p *dmtv1.SettledProducer) bool { return len(p.GetProducer()) != api.ProducerBytes }) {
		return nil, errors.New("decode response: a producer ID has the wrong length")
	}
	return res, err
}

func (c internalClient) FilterProducers(ctx context.Context, ids [][16]byte) ([][16]byte, error) {
	if len(ids) < minFilteredProducers {
		return ids, nil
	}

	// The first filter is empty. That suffices if the cluster has few producers, and otherwise yields their number.
	var matches *dmtv1.ProducerMatches
	for range 2 {
		filter := idfilter.New(ids, matches.GetTotal())
		request := &dmtv1.SettledRequest{Filter: &dmtv1.ProducerFilter{Bits: filter.Bits, Hashes: filter.Hashes}}
		res, err := callUnary(ctx, c.Client, (*member).Settled, request)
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
