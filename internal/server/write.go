package server

import (
	"context"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// Ingest stores batches of sketches, each exactly once.
func (s *Server) Ingest(ctx context.Context, req *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	return s.ingester.IngestBatches(ctx, req)
}

// AddValues stores raw numbers.
func (s *Server) AddValues(ctx context.Context, req *dmtv1.AddValuesRequest) (*dmtv1.AddValuesResponse, error) {
	return s.ingester.AddValues(ctx, req)
}

// HandInStreams resubmits metric streams that were salvaged from a stopped member.
func (s *Server) HandInStreams(ctx context.Context, req *dmtv1.HandInStreamsRequest) (*dmtv1.HandInStreamsResponse, error) {
	return s.receiver.IngestSalvagedStreams(ctx, req)
}

// ReadLoads reads the ledger of loads.
func (s *Server) ReadLoads(ctx context.Context, req *dmtv1.ReadLoadsRequest) (*dmtv1.ReadLoadsResponse, error) {
	res, err := s.loads.Read(ctx, req)
	if err != nil {
		return nil, s.errMapper.Map(err)
	}
	return res, nil
}

// WriteLoads changes the ledger of loads.
func (s *Server) WriteLoads(ctx context.Context, req *dmtv1.WriteLoadsRequest) (*dmtv1.WriteLoadsResponse, error) {
	res, err := s.loads.Write(ctx, req)
	if err != nil {
		return nil, s.errMapper.Map(err)
	}
	return res, nil
}

// PlanImport tells how the leader would import a histogram.
func (s *Server) PlanImport(ctx context.Context, req *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error) {
	return s.importer.Plan(ctx, req)
}

// Import stores past scrapes before the first data of their series.
func (s *Server) Import(ctx context.Context, req *dmtv1.ImportRequest) (*dmtv1.ImportResponse, error) {
	return s.importer.Import(ctx, req)
}

// ImportLoad tells the leader whether this member keeps up with an import.
func (p peerService) ImportLoad(context.Context, *dmtv1.ImportLoadRequest) (*dmtv1.ImportLoadResponse, error) {
	return p.importer.Load(), nil
}

// Ingest stores batches that a follower has coalesced.
func (p peerService) Ingest(ctx context.Context, req *dmtv1.PeerIngestRequest) (*dmtv1.PeerIngestResponse, error) {
	return p.ingester.IngestForwardedBatches(ctx, req)
}

// Export stores points that a follower has received.
func (p peerService) Export(ctx context.Context, req *dmtv1.PeerExportRequest) (*dmtv1.PeerExportResponse, error) {
	return p.receiver.IngestForwardedPoints(ctx, req)
}
