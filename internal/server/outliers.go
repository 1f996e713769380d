package server

import (
	"context"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// Outliers ranks the nodes that move the median of all the most, from this
// member's own state, after the gate that the read level asks for.
func (s *Server) Outliers(ctx context.Context, req *connect.Request[dmtv1.OutliersRequest]) (*connect.Response[dmtv1.OutliersResponse], error) {
	now := s.node.Now()
	q, err := api.OutliersFromProto(req.Msg, now)
	if err != nil {
		return nil, s.errs.connectError(err)
	}
	return read(ctx, s, func(ctx context.Context) (*dmtv1.OutliersResponse, error) {
		checked, err := checkQuery(s, q, now)
		if err != nil {
			return nil, err
		}
		o, err := s.node.Outliers(ctx, checked)
		if err != nil {
			return nil, err
		}
		return api.OutliersAnswerToProto(o), nil
	})
}
