package load

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/ledger"
)

// sourceWith returns the source with a new record of the file.
func (p *plan) sourceWith(loaded *dmtv1.LoadedFile, corrected []*dmtv1.CorrectedRow) source {
	isOnlyNew := p.args.onlyNew && (len(p.source.GetFiles()) == 0 || p.source.GetIsOnlyNew())
	s := source{&dmtv1.Source{Files: slices.Clone(p.source.GetFiles()), Corrected: corrected, IsOnlyNew: isOnlyNew}, p.source.record}
	s.remove(loaded.GetId())
	s.Files = append(s.Files, loaded)
	return s
}

func (p *plan) commonCover() *dmtv1.Cover {
	c := &dmtv1.Cover{
		Source: p.file.sourceID(), File: p.loaded.GetId(), FileFrom: p.fileSpan.From, FileTo: p.fileSpan.To,
		Serial: p.serial, Labels: p.labels.constant, LabelNames: p.labels.names,
	}

	// The leader joins the covers of a growing file. That must not hide the deletes of the rows between them.
	if p.leavesOut && p.own != nil {
		c.SerialsBefore = p.serial
	}
	return c
}

// coverRows makes a plan cover some rows that are stored already.
func (p *plan) coverRows(ctx context.Context, rows *rowSet) error {
	p.nodes = make([]nodePlan, len(p.file.nodes))
	err := p.file.rows.each(ctx, rows.start, rows.end, func(r *row) error {
		if rows.has(r.number) {
			n := &p.nodes[r.node]
			n.add(r, isSent, p.isCoverable(r))
			n.candidates = n.sent
		}
		return nil
	})
	if err != nil {
		return err
	}
	return p.readCovers(ctx)
}

// addToTrial lets the plans of further files see this one.
func (p *plan) addToTrial() {
	finished := proto.CloneOf(p.loaded)
	finished.Claim = nil
	s := p.sourceWith(finished, p.mergeCorrected())
	for _, record := range append(slices.Clip(p.records), s.encode()) {
		p.trial.records[recordKey{p.file.nodes[0].name, record.GetId()}] = record
	}

	p.trial.nameByFileID[p.loaded.GetId()] = p.file.name
	common := p.commonCover()
	for i, key := range p.file.nodes {
		if covers := p.nodes[i].newCovers(); len(covers) > 0 {
			p.trial.covers[key] = append(p.trial.covers[key], ledger.Complete(covers[len(covers)-1], common))
		}
	}
}

// claim writes the changes of a plan to the ledger, and returns the source as it then is.
func (p *plan) claim(ctx context.Context) (source, error) {
	f, name := p.file, p.file.nodes[0].name
	var requests []*dmtv1.WriteLoadsRequest
	for _, indexes := range f.nodesByName() {
		req := &dmtv1.WriteLoadsRequest{Name: f.nodes[indexes[0]].name, Common: p.commonCover(), NodeCount: uint32(len(f.nodes))}
		for _, i := range indexes {
			if covers := p.nodes[i].newCovers(); len(covers) > 0 {
				req.Nodes = append(req.Nodes, &dmtv1.NodeCovers{Node: f.nodes[i].node, Version: p.nodes[i].version, Covers: covers})
			}
		}
		requests = append(requests, req)
	}

	// If the covers may need several writes, the next run must recognise those of an interrupted claim as its own.
	if len(requests) > 1 || len(requests[0].GetNodes()) > ledger.AtomicNodes {
		reserved := proto.CloneOf(p.loaded)
		reserved.Claim, reserved.Segments = nil, p.own.GetSegments()
		s := p.sourceWith(reserved, p.source.GetCorrected())
		if _, err := p.write(ctx, &dmtv1.WriteLoadsRequest{Name: name, Records: []*dmtv1.LoadRecord{s.encode()}}); err != nil {
			return s, err
		}
		p.source.record = s.record
	}

	// The records belong to the first name, and end the claim.
	s := p.sourceWith(p.loaded, p.mergeCorrected())
	records := append(slices.Clip(p.records), s.encode())
	for i, req := range slices.Backward(requests) {
		for rest := req.GetNodes(); len(rest) > 0 || i == 0 && req.Records == nil; {
			req.Nodes = rest[:min(len(rest), ledger.MaxNodes)]
			if i == 0 && len(req.GetNodes()) == len(rest) {
				req.Records = records
			}

			written, err := p.write(ctx, req)
			if err != nil {
				return s, err
			}
			rest = rest[written:]
		}
	}
	return s, nil
}
