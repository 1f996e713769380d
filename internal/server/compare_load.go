package server

import (
	"context"
	"errors"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/loadcheck"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// CompareLoad compares values with the stored ones. The read is linearizable. The caller need not have the right to
// read, so the response has no values or labels, and concerns only nodes that the caller may write.
func (s *Server) CompareLoad(ctx context.Context, req *dmtv1.CompareLoadRequest) (*dmtv1.CompareLoadResponse, error) {
	caller := auth.CallerOf(ctx)
	if caller.Scoped && len(req.GetNodes()) == 0 {
		return &dmtv1.CompareLoadResponse{MayHaveValues: true}, nil
	}
	for _, node := range req.GetNodes() {
		if err := caller.CheckWrite(req.GetName(), node); err != nil {
			return nil, err
		}
	}

	res, err := loadcheck.Answer(req, func(q window.Query, yield func(*dmtv1.BucketSketch) error) error {
		// Quarantined values count again after a release.
		for _, q.Quarantined = range []bool{false, true} {
			err := s.reader.MergedSketches(ctx, q, window.Width(req.GetMergeToS()), time.Now(), func(rows []storage.Row) error {
				for _, b := range sketchesToProto(rows) {
					if err := yield(b); err != nil {
						return err
					}
				}
				return nil
			})
			if err != nil && !errors.Is(err, window.ErrUnknownMetric) {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, s.errMapper.Map(err)
	}
	return res, nil
}
