package longlist

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/httpjson"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

const (
	unaryPath  = "/dmt.v1.Tracker/Query"
	streamPath = "/dmt.v1.Tracker/Watch"

	// Each node claims a third of a part.
	longCount = 3*maxWholeBytes/partBytes + 2
)

// fixture serves a list of nodes, nested in a WatchResponse, in a unary call and twice in a stream.
type fixture struct {
	*httptest.Server
	nodes       []string
	longestList atomic.Int64 // that was converted at once
}

func newHead() *dmtv1.WatchResponse {
	return &dmtv1.WatchResponse{Gap: true, Answer: &dmtv1.QueryResponse{Metric: `m{a="\"results\":[]"}`, AppliedIndex: 7}}
}

func setNodes(m *dmtv1.WatchResponse, nodes []string) {
	if m.Answer == nil {
		m.Answer = new(dmtv1.QueryResponse)
	}
	for _, node := range nodes {
		labels := &structpb.Struct{Fields: map[string]*structpb.Value{
			"a": structpb.NewStringValue(node), "b": structpb.NewStringValue("1"), "c": structpb.NewStringValue("22"),
		}}
		m.Answer.Results = append(m.Answer.Results, &dmtv1.Result{Node: node, Labels: labels})
	}
}

func (f *fixture) whole() *dmtv1.WatchResponse {
	m := newHead()
	setNodes(m, f.nodes)
	return m
}

// newFixture starts a server. A request with the metric "fail" fails after its list has been attached.
func newFixture(t *testing.T, count int) *fixture {
	f := new(fixture)
	for i := range count {
		f.nodes = append(f.nodes, fmt.Sprint(`"]}`, i))
	}
	field := Field[*dmtv1.WatchResponse, string]{
		Key: "results", SizeOf: func(*string) int { return partBytes/3 + 1 },
		Set: func(m *dmtv1.WatchResponse, nodes []string) {
			f.longestList.Store(max(f.longestList.Load(), int64(len(nodes))))
			setNodes(m, nodes)
		},
	}
	attach := func(ctx context.Context, req *connect.Request[dmtv1.QueryRequest]) (*dmtv1.WatchResponse, error) {
		m, err := field.Attach(ctx, newHead(), slices.Collect(slices.Chunk(f.nodes, 1000)))
		if req.Msg.GetMetric() == "fail" {
			err = connect.NewError(connect.CodeNotFound, errors.New("failed late"))
		}
		return m, err
	}

	options := connect.WithHandlerOptions(append(api.Codecs(), connect.WithCompressMinBytes(1000))...)
	unary := func(ctx context.Context, req *connect.Request[dmtv1.QueryRequest]) (*connect.Response[dmtv1.WatchResponse], error) {
		m, err := attach(ctx, req)
		return connect.NewResponse(m), err
	}
	stream := func(ctx context.Context, req *connect.Request[dmtv1.QueryRequest], s *connect.ServerStream[dmtv1.WatchResponse]) error {
		for range 2 {
			m, err := attach(ctx, req)
			if err != nil {
				return err
			}
			if err := errors.Join(s.Send(m), s.Send(new(dmtv1.WatchResponse))); err != nil {
				return err
			}
		}
		return nil
	}

	f.Server = httptest.NewUnstartedServer(httpjson.Wrap(route.NewMux([]route.Route{
		{Pattern: unaryPath, Permission: route.Read, Handler: connect.NewUnaryHandler(unaryPath, unary, options)},
		{Pattern: streamPath, Permission: route.Read, Handler: connect.NewServerStreamHandler(streamPath, stream, options)},
	}, http.NotFound, Wrap)))
	f.EnableHTTP2 = true
	f.StartTLS()
	t.Cleanup(f.Close)
	return f
}

// call returns the messages of the unary call and of the stream.
func (f *fixture) call(ctx context.Context, metric string, options ...connect.ClientOption) (all []*dmtv1.WatchResponse, unaryErr, streamErr error) {
	client := func(path string) *connect.Client[dmtv1.QueryRequest, dmtv1.WatchResponse] {
		return connect.NewClient[dmtv1.QueryRequest, dmtv1.WatchResponse](f.Client(), f.URL+path, options...)
	}
	res, unaryErr := client(unaryPath).CallUnary(ctx, connect.NewRequest(&dmtv1.QueryRequest{Metric: metric}))
	if unaryErr == nil {
		all = append(all, res.Msg)
	}

	stream, err := client(streamPath).CallServerStream(ctx, connect.NewRequest(&dmtv1.QueryRequest{Metric: metric}))
	if err != nil {
		return all, unaryErr, err
	}
	defer stream.Close()
	for stream.Receive() {
		all = append(all, stream.Msg())
	}
	return all, unaryErr, stream.Err()
}

func TestAttach_EveryProtocolReceivesTheWholeMessage(t *testing.T) {
	f := newFixture(t, longCount)
	want := []*dmtv1.WatchResponse{f.whole(), f.whole(), {}, f.whole(), {}}
	for protocol, option := range map[string]connect.ClientOption{
		"Connect": connect.WithClientOptions(), "gRPC": connect.WithGRPC(), "gRPC-Web": connect.WithGRPCWeb(),
	} {
		for codec, options := range map[string][]connect.ClientOption{"protobuf": {option}, "JSON": {option, connect.WithProtoJSON()}} {
			got, unaryErr, streamErr := f.call(t.Context(), "m", options...)
			if unaryErr != nil || streamErr != nil || len(got) != len(want) {
				t.Fatalf("%s with %s: %d messages, %v, %v; want %d", protocol, codec, len(got), unaryErr, streamErr, len(want))
			}
			for i := range want {
				if !proto.Equal(got[i], want[i]) {
					t.Errorf("%s with %s: message %d = %.200v, want %.200v", protocol, codec, i, got[i], want[i])
				}
			}

			got, unaryErr, streamErr = f.call(t.Context(), "fail", options...)
			if len(got) > 0 || connect.CodeOf(unaryErr) != connect.CodeNotFound || connect.CodeOf(streamErr) != connect.CodeNotFound {
				t.Errorf("%s with %s: a failure gives %d messages, %v, %v; want only its error", protocol, codec, len(got), unaryErr, streamErr)
			}
		}
	}

	if got := f.longestList.Load(); got != 3 {
		t.Errorf("%d elements were converted at once, want the 3 of a part", got)
	}
}

// countingTransport counts the bytes of the response bodies.
type countingTransport struct {
	connect.HTTPClient
	sizeBytes int
}

func (c *countingTransport) Do(r *http.Request) (*http.Response, error) {
	res, err := c.HTTPClient.Do(r)
	if err != nil {
		return nil, err
	}
	body, err := io.ReadAll(res.Body)
	c.sizeBytes += len(body)
	err = errors.Join(err, res.Body.Close())
	res.Body = io.NopCloser(bytes.NewReader(body))
	return res, err
}

func TestAttach_CompressesIfTheClientAcceptsIt(t *testing.T) {
	f := newFixture(t, longCount)
	plainBytes := 2 * proto.Size(f.whole())
	for protocol, option := range map[string]connect.ClientOption{
		"Connect": connect.WithClientOptions(), "gRPC": connect.WithGRPC(), "gRPC-Web": connect.WithGRPCWeb(),
	} {
		for accepts, encoding := range map[bool]connect.ClientOption{
			true: connect.WithClientOptions(), false: connect.WithAcceptCompression("gzip", nil, nil),
		} {
			transport := &countingTransport{HTTPClient: f.Client()}
			client := connect.NewClient[dmtv1.QueryRequest, dmtv1.WatchResponse](transport, f.URL+streamPath, option, encoding)
			stream, err := client.CallServerStream(t.Context(), connect.NewRequest(new(dmtv1.QueryRequest)))
			if err != nil {
				t.Fatal(err)
			}
			if !stream.Receive() || !proto.Equal(stream.Msg(), f.whole()) {
				t.Errorf("%s, accepts gzip: %v: the first message is not the list: %v", protocol, accepts, stream.Err())
			}
			if err := stream.Close(); err != nil {
				t.Error(err)
			}

			if isCompressed := transport.sizeBytes < plainBytes/2; isCompressed != accepts {
				t.Errorf("%s, accepts gzip: %v: %d bytes are sent for %d", protocol, accepts, transport.sizeBytes, plainBytes)
			}
		}
	}
}

func TestAttach_PlainJSONIsCanonical(t *testing.T) {
	for _, count := range []int{0, 1, longCount} {
		f := newFixture(t, count)
		message, err := api.MarshalJSON(f.whole())
		if err != nil {
			t.Fatal(err)
		}

		for path, wantStart := range map[string]string{unaryPath: string(message), streamPath: string(message) + "\n{"} {
			res, err := f.Client().Post(f.URL+path, "application/json", strings.NewReader("{}"))
			if err != nil {
				t.Fatal(err)
			}
			body, err := io.ReadAll(res.Body)
			if err := errors.Join(err, res.Body.Close()); err != nil || !bytes.HasPrefix(body, []byte(wantStart)) {
				t.Errorf("%s with %d nodes = %.300s, %v; want %.300s", path, count, body, err, wantStart)
			}
			if path == unaryPath && (len(body) != len(message) || count == longCount && !res.Uncompressed) {
				t.Errorf("%d nodes take %d bytes, compressed: %v; want %d, and a long list compressed", count, len(body), res.Uncompressed, len(message))
			}
		}
	}
}

func TestAttach_APartialListIsNoSuccess(t *testing.T) {
	f := newFixture(t, longCount)
	f.nodes[longCount-1] = "\xff" // protobuf cannot encode it
	if got, unaryErr, streamErr := f.call(t.Context(), "m"); len(got) > 0 || unaryErr == nil || streamErr == nil {
		t.Errorf("got %d messages, %v, %v; want two errors", len(got), unaryErr, streamErr)
	}
}

func TestByteCounter_RejectsAMessageBeyondItsPrefix(t *testing.T) {
	c := byteCounter{ctx: t.Context(), count: 1<<32 - 2}
	if _, err := c.Write([]byte{0}); err != nil {
		t.Errorf("the last byte that fits = %v, want success", err)
	}
	if _, err := c.Write([]byte{0}); err == nil {
		t.Error("one byte more = nil, want an error")
	}
}
