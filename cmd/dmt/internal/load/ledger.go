package load

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/ledger"
)

const (
	// upgradePollInterval is how often a load asks whether the cluster has a ledger yet.
	upgradePollInterval = 250 * time.Millisecond

	// parallelRequests is the number of requests about the nodes of a wide file at a time. More would delay other clients.
	parallelRequests = 4

	// maxAttempts bounds how often a load reads a record again, because another one has changed it.
	maxAttempts = 100
)

// errChanged means that the ledger has changed since it was read.
var errChanged = errors.New("other loads keep changing the ledger of these nodes: repeat the command")

// callLedger calls an RPC of the ledger. It waits for an upgrade of the cluster within --timeout.
func callLedger[Q, R any](ctx context.Context, l *loader, method func(clienthook.RPC, context.Context, *Q) (*R, error), req *Q) (*R, error) {
	for deadline := time.Now().Add(l.args.Timeout); ; {
		callCtx, cancel := l.args.WithTimeout(ctx)
		res, err := clienthook.Of(l.client).Call(callCtx, method, req)
		cancel()

		refusal, _ := errors.AsType[*client.RefusedError](err)
		isTooOld := refusal != nil && slices.Contains([]string{api.ReasonMemberTooOld, api.ReasonUnknownMethod}, refusal.Reason)
		switch {
		case !isTooOld:
			return res, err
		case time.Until(deadline) < upgradePollInterval:
			return nil, cli.ExitError{Code: cli.ExitUnavailable, Err: fmt.Errorf("the cluster has no ledger of loads yet, so nothing was "+
				"ingested. Upgrade all members and gateways, and start them without --hold-upgrade. Until then, load with dmt 0.11.0 (%s)",
				api.ReasonMemberTooOld)}
		}

		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(upgradePollInterval):
		}
	}
}

// trial holds the changes that the files so far would make to the ledger.
type trial struct {
	records      map[recordKey]*dmtv1.LoadRecord
	covers       map[nodeKey][]*dmtv1.Cover
	nameByFileID map[uint32]string
	unitOwner    string // the file that has stated the unit
}

type recordKey struct {
	name string
	id   uint64
}

// read reads the ledger. With --check, that is empty but for the trial.
func (l *loader) read(ctx context.Context, req *dmtv1.ReadLoadsRequest) (res *dmtv1.ReadLoadsResponse, err error) {
	if l.client != nil {
		res, err = callLedger(ctx, l, clienthook.RPC.ReadLoads, req)
	} else {
		res = &dmtv1.ReadLoadsResponse{NameHasValues: true}
		for _, id := range req.GetRecordIds() {
			res.Records = append(res.Records, &dmtv1.LoadRecord{Id: id})
		}
		for range req.GetNodes() {
			res.Nodes = append(res.Nodes, new(dmtv1.NodeCovers))
		}
	}
	if err != nil {
		return nil, err
	}
	if len(res.GetRecords()) != len(req.GetRecordIds()) || len(res.GetNodes()) != len(req.GetNodes()) {
		return nil, errors.New("decode response: it lacks records of the ledger")
	}

	for i, id := range req.GetRecordIds() {
		if record := l.trial.records[recordKey{req.GetName(), id}]; record != nil {
			res.Records[i] = record
		}
	}
	for i, node := range req.GetNodes() {
		for _, c := range l.trial.covers[nodeKey{req.GetName(), node}] {
			if c.GetFrom() < req.GetTo() && req.GetFrom() < c.GetTo() && !ledger.Differ(c.GetLabels(), req.GetLabels()) {
				res.Nodes[i].Covers = append(res.Nodes[i].Covers, c)
			}
		}
	}
	return res, nil
}

// write changes the ledger, and gives the nodes and records of the request their new versions.
func (l *loader) write(ctx context.Context, req *dmtv1.WriteLoadsRequest) error {
	for nodes := req.GetNodes(); ; {
		part := &dmtv1.WriteLoadsRequest{Name: req.GetName(), Records: req.GetRecords(), Nodes: nodes, Common: req.GetCommon(), NodeCount: req.GetNodeCount()}
		res, err := callLedger(ctx, l, clienthook.RPC.WriteLoads, part)
		if err != nil {
			return err
		}
		if res.GetHasChanged() {
			return errChanged
		}

		versions := res.GetVersions()
		if len(versions) == 0 {
			return errors.New("decode response: the cluster has written nothing")
		}
		for ; len(nodes) > 0 && len(versions) > 0; nodes, versions = nodes[1:], versions[1:] {
			nodes[0].Version = versions[0]
		}
		if len(nodes) > 0 {
			continue
		}

		for i := range min(len(req.GetRecords()), len(versions)) {
			req.Records[i].Version = versions[i]
		}
		return nil
	}
}

// untilUnchanged repeats a function while it returns errChanged.
func untilUnchanged(attempt func(isFirst bool) error) (err error) {
	for i := range maxAttempts {
		if err = attempt(i == 0); !errors.Is(err, errChanged) {
			break
		}
	}
	return err
}

func decodeRecord(record *dmtv1.LoadRecord, into proto.Message) error {
	if err := proto.Unmarshal(record.GetValue(), into); err != nil {
		return fmt.Errorf("decode a record of the ledger: %w", err)
	}
	return nil
}

// encodeRecord returns a record that replaces old.
func encodeRecord(old *dmtv1.LoadRecord, value proto.Message, isBrief bool) *dmtv1.LoadRecord {
	encoded, _ := proto.Marshal(value) // fails only for a text that is not UTF-8
	return &dmtv1.LoadRecord{Id: old.GetId(), Version: old.GetVersion(), Value: encoded, IsBrief: isBrief}
}
