package bench

import (
	"context"
	crand "crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

// writeTarget is a member to which a producer sends batches.
type writeTarget struct {
	// host:port for the minimal HTTP client; empty if the address is a URL that only the full RPC
	// client supports
	rawHTTPAddr string
	client      dmtv1connect.TrackerClient
}

func (b *scenarioRun) newWriteTarget(addr string) writeTarget {
	t := writeTarget{rawHTTPAddr: addr, client: b.trackerClient(addr)}
	if strings.Contains(addr, "://") {
		t.rawHTTPAddr = ""
		if u, err := url.Parse(addr); err == nil && u.Scheme == "http" && b.tlsConfig == nil && u.Port() != "" && strings.Trim(u.Path, "/") == "" {
			t.rawHTTPAddr = u.Host
		}
	}
	return t
}

// producer sends one batch at a time, and retries each until it is acknowledged.
type producer struct {
	run         *scenarioRun
	id          [api.ProducerBytes]byte
	seq         uint64
	targetIndex int // index of the current member in scenarioRun.writeTargets
	conn        rawIngestConn

	pendingEntries []byte // protobuf-encoded entries of the next batch
	encodedRequest []byte
}

func (b *scenarioRun) newProducer(i int) *producer {
	p := b.newUnconnectedProducer()
	p.targetIndex = i % len(b.writeTargets)
	return p
}

// newUnconnectedProducer returns a producer with a random ID, without choosing a member to send to.
func (b *scenarioRun) newUnconnectedProducer() *producer {
	p := &producer{run: b, conn: rawIngestConn{token: b.token, tlsConfig: b.tlsConfig}}
	// crypto/rand.Read never returns an error; it crashes the process instead.
	_, _ = crand.Read(p.id[:])
	return p
}

// close closes the producer's connection.
func (p *producer) close() { p.conn.close() }

// addSketch adds a node's sketch to the next batch. It writes the protobuf encoding directly,
// without allocating messages.
func (p *producer) addSketch(metric string, node int, start int64) {
	b := p.run
	sketch := b.sampleSketch(node, start)
	zigzag := protowire.EncodeZigZag(start)
	size := 4 + protowire.SizeBytes(len(metric)) + protowire.SizeBytes(nodeNameLen) + protowire.SizeVarint(zigzag) + protowire.SizeBytes(len(sketch))
	e := protowire.AppendTag(p.pendingEntries, 4, protowire.BytesType)
	e = protowire.AppendVarint(e, uint64(size))
	e = protowire.AppendString(protowire.AppendTag(e, 1, protowire.BytesType), metric)
	e = protowire.AppendVarint(protowire.AppendTag(e, 2, protowire.BytesType), nodeNameLen)
	e = appendNodeName(e, node)
	e = protowire.AppendVarint(protowire.AppendTag(e, 3, protowire.VarintType), zigzag)
	p.pendingEntries = protowire.AppendBytes(protowire.AppendTag(e, 4, protowire.BytesType), sketch)
}

// nodeNameLen is the length of every generated node name.
const nodeNameLen = 11

// appendNodeName appends the name for a node number, which must be less than 10^6.
func appendNodeName(b []byte, node int) []byte {
	b = append(b, "node-000000"...)
	for at := len(b) - 1; node > 0; at, node = at-1, node/10 {
		b[at] += byte(node % 10)
	}
	return b
}

// sendBatch sends the pending batch, retries until it is acknowledged, and returns the size of the
// request. It gives up after clusterWaitTimeout, which is longer than any election.
func (p *producer) sendBatch(ctx context.Context) (int, error) {
	b := p.run
	p.seq++
	batch := protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), p.id[:])
	batch = protowire.AppendVarint(protowire.AppendTag(batch, 2, protowire.VarintType), p.seq)
	batch = protowire.AppendVarint(protowire.AppendTag(batch, 3, protowire.VarintType), protowire.EncodeZigZag(b.logClockNow().UnixMilli()))
	if b.clusterID != "" {
		batch = protowire.AppendString(protowire.AppendTag(batch, 5, protowire.BytesType), b.clusterID)
	}
	p.encodedRequest = protowire.AppendVarint(protowire.AppendTag(p.encodedRequest[:0], 1, protowire.BytesType), uint64(len(batch)+len(p.pendingEntries)))
	p.encodedRequest = append(append(p.encodedRequest, batch...), p.pendingEntries...)
	p.pendingEntries = p.pendingEntries[:0]
	for began := time.Now(); ; {
		res, err := p.attemptSend(ctx)
		if err == nil {
			return len(p.encodedRequest), rejectionError(res)
		}
		if ctx.Err() != nil {
			return 0, ctx.Err()
		}
		wait, final := retryDelay(err)
		if final != nil {
			return 0, final
		}
		if time.Since(began) > clusterWaitTimeout {
			return 0, fmt.Errorf("no member has accepted a batch for %v: %w", clusterWaitTimeout, err)
		}
		b.retryCount.Add(1)
		p.targetIndex = (p.targetIndex + 1) % len(b.writeTargets)
		if err := sleepUntil(ctx, time.Now().Add(wait)); err != nil {
			return 0, err
		}
	}
}

// attemptSend sends the request to the current member. If the raw connection fails, it resends the
// request with the RPC client to get a detailed error. The sequence number stays the same, so the
// batch is not ingested twice.
func (p *producer) attemptSend(ctx context.Context) (*dmtv1.IngestResponse, error) {
	t := p.run.writeTargets[p.targetIndex]
	res := &dmtv1.IngestResponse{}
	if t.rawHTTPAddr != "" {
		response, err := p.conn.post(ctx, t.rawHTTPAddr, p.encodedRequest)
		if err == nil {
			err = proto.Unmarshal(response, res)
		}
		if err == nil || errors.As(err, new(overloadedError)) {
			return res, err
		}
		p.run.retryCount.Add(1)
	}
	req := &dmtv1.IngestRequest{}
	if err := proto.Unmarshal(p.encodedRequest, req); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	return t.client.Ingest(ctx, req)
}

// rejectionError returns an error if the cluster rejected any entry, which should never happen in a
// benchmark.
func rejectionError(res *dmtv1.IngestResponse) error {
	for _, r := range res.GetResults() {
		if r.GetRefusedCount() > 0 {
			e := &client.RefusedError{Sketches: r.GetRefusedCount(), Message: "entries rejected"}
			if len(r.GetRefused()) > 0 {
				e.Reason, e.Message = r.GetRefused()[0].GetReason(), r.GetRefused()[0].GetMessage()
			}
			return e
		}
	}
	return nil
}

// retryDelay returns how long to wait before retrying after err. If a retry cannot succeed, it
// returns an error instead.
func retryDelay(err error) (time.Duration, error) {
	if busy, ok := errors.AsType[overloadedError](err); ok {
		return busy.retryAfter, nil
	}
	detail, _ := api.FromError(err)
	switch connect.CodeOf(err) {
	case connect.CodeInvalidArgument, connect.CodeOutOfRange, connect.CodeFailedPrecondition, connect.CodeAlreadyExists,
		connect.CodeUnimplemented, connect.CodePermissionDenied, connect.CodeUnauthenticated:
		return 0, &client.RefusedError{Reason: detail.GetReason(), Field: detail.GetField(), Message: err.Error()}
	}
	return max(minRetryPause, time.Duration(detail.GetRetryAfterMs())*time.Millisecond), nil
}
