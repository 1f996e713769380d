package client

import (
	"context"
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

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
