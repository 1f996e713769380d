package load

import (
	"cmp"
	"context"
	"slices"

	"golang.org/x/sync/errgroup"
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
			n.candidates = n.sent.Span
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
		if record.GetId() == unitRecordID {
			p.trial.unitOwner = p.file.name
		}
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
	newRequest := func(name string, nodes []*dmtv1.NodeCovers) *dmtv1.WriteLoadsRequest {
		return &dmtv1.WriteLoadsRequest{Name: name, Nodes: nodes, Common: p.commonCover(), NodeCount: uint32(len(f.nodes))}
	}

	var requests []*dmtv1.WriteLoadsRequest
	for _, indexes := range f.nodesByName() {
		var nodes []*dmtv1.NodeCovers
		for _, i := range indexes {
			if covers := p.nodes[i].newCovers(); len(covers) > 0 {
				version := cmp.Or(p.versions[f.nodes[i]], p.nodes[i].version)
				nodes = append(nodes, &dmtv1.NodeCovers{Node: f.nodes[i].node, Version: version, Covers: covers})
			}
		}
		for chunk := range slices.Chunk(nodes, ledger.MaxNodes) {
			requests = append(requests, newRequest(f.nodes[indexes[0]].name, chunk))
		}
	}

	// The last write has the records, which belong to the first name.
	if len(requests) == 0 || requests[0].GetName() != name {
		requests = slices.Insert(requests, 0, newRequest(name, nil))
	}

	// If the covers may need several writes, the next run must recognise those of an interrupted claim as its own.
	if len(requests) > 1 || len(requests[0].GetNodes()) > ledger.AtomicNodes {
		reserved := proto.CloneOf(p.loaded)
		reserved.Claim, reserved.Segments = nil, p.own.GetSegments()
		s := p.sourceWith(reserved, p.source.GetCorrected())
		if err := p.write(ctx, &dmtv1.WriteLoadsRequest{Name: name, Records: []*dmtv1.LoadRecord{s.encode()}}); err != nil {
			return s, err
		}
		p.source.record = s.record
	}

	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(parallelRequests)
	for _, req := range requests[1:] {
		group.Go(func() error { return p.write(groupCtx, req) })
	}
	if err := group.Wait(); err != nil {
		return source{}, err
	}

	s := p.sourceWith(p.loaded, p.mergeCorrected())
	requests[0].Records = append(slices.Clip(p.records), s.encode())
	err := p.write(ctx, requests[0])

	if p.versions != nil {
		for _, req := range requests {
			for _, n := range req.GetNodes() {
				p.versions[nodeKey{req.GetName(), n.GetNode()}] = n.GetVersion()
			}
		}
	}
	return s, err
}
