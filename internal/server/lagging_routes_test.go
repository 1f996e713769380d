package server

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// Every reader of the local store must take the read barrier itself. These tests call each route of the route table
// on a lagging follower. A new route must be added to readProbes, writeRoutes or statelessRoutes.

// readPromise is the documented behaviour of a read on a lagging follower.
type readPromise int

const (
	freshOrError       readPromise = iota // it has all acknowledged writes, or fails
	freshOrNotice                         // without a read level, it may also return old data and say so
	freshOrQuickNotice                    // likewise, but it waits for less time than the lag of these tests
	leaderOnly                            // only the leader serves it, so it needs no sign of the writes
	localState                            // it describes this member, and never waits
)

// readProbe is a request to a route.
type readProbe struct {
	promise readPromise
	// request is the message of an RPC in JSON, or else a URL. sendAll replaces $READ by the read level, $NOW by
	// the Unix time, and $BEGUN by begunFields.
	request string
	// fresh is a regular expression that matches the response only after lagAndWrite. If it has a group, that must be
	// the log index of those writes, or a later one.
	fresh string
}

const (
	freshIndex   = `applied_?[iI]ndex"?:? *"?(\d+)`
	latQuery     = `{"metric": "lat{*}", "by": "node", "read": "$READ"}`
	latSelection = `{"metric": "lat{*}", "read": "$READ"}`
	latPromQL    = "query=sum+by+(node)+(increase(lat_count[10m]))&read=$READ"
)

var readProbes = map[string][]readProbe{
	dmtv1connect.TrackerQueryProcedure:          {{freshOrError, latQuery, "fresh-node"}},
	dmtv1connect.TrackerQueryStreamProcedure:    {{freshOrError, latQuery, "fresh-node"}},
	dmtv1connect.TrackerWatchProcedure:          {{freshOrError, `{"query": ` + latQuery + `}`, "fresh-node"}},
	dmtv1connect.TrackerNodesProcedure:          {{freshOrError, latSelection, "fresh-node"}},
	dmtv1connect.TrackerNodesStreamProcedure:    {{freshOrError, latSelection, "fresh-node"}},
	dmtv1connect.TrackerSketchesProcedure:       {{freshOrError, latSelection, "fresh-node"}},
	dmtv1connect.TrackerOutliersProcedure:       {{freshOrError, latSelection, "fresh-node"}},
	dmtv1connect.TrackerExplainProcedure:        {{freshOrError, `{"metric": "lat{*}", "last": "10m", "read": "$READ"}`, `"count": *"?2\b`}},
	dmtv1connect.TrackerChangesProcedure:        {{freshOrError, `{"read": "$READ"}`, `"names": *2\b`}},
	dmtv1connect.TrackerQuarantinesProcedure:    {{freshOrError, `{"read": "$READ"}`, "fresh-reason"}},
	dmtv1connect.TrackerBackupProcedure:         {{freshOrError, `{"read": "$READ"}`, freshIndex}},
	dmtv1connect.TrackerMatchNodesProcedure:     {{freshOrError, `{"metric": "lat{*}", "nodes": ["*"]}`, "fresh-node"}},
	dmtv1connect.TrackerSettledProcedure:        {{freshOrError, `{"producers": ["ZmZmZmZmZmZmZmZmZmZmZg=="]}`, "ZmZm"}}, // freshProducer
	dmtv1connect.TrackerRetentionRulesProcedure: {{freshOrError, `{"preview": {"pattern": "*", "max_age": "9d"}}`, "fresh_metric"}},
	dmtv1connect.TrackerMetricsProcedure: {
		{freshOrError, `{"read": "$READ"}`, "fresh_metric"},
		{freshOrError, `{"selector": "lat{*}", "read": "$READ"}`, "fresh-route"},
	},

	dmtv1connect.TrackerReadLoadsProcedure: {
		{freshOrError, `{"name": "lat", "from": 1, "to": 4000000000, "nodes": ["fresh-node"]}`, `"others": *\[\s*\{`},
		{freshOrError, `{"name": "lat", "record_ids": [1]}`, "ZmZm"},
	},

	dmtv1connect.TrackerRetentionProcedure: {{leaderOnly, `{}`, `"6h"`}},

	dmtv1connect.TrackerTokensProcedure:        {{leaderOnly, `{}`, "fresh-token"}},
	dmtv1connect.TrackerClockProcedure:         {{leaderOnly, `{}`, ""}},
	dmtv1connect.TrackerPlanImportProcedure:    {{leaderOnly, `{}`, ""}},
	dmtv1connect.TrackerPlanRemovalProcedure:   {{leaderOnly, `{"request": {"metric": "lat{only}"}}`, ""}},
	dmtv1connect.TrackerHandInStreamsProcedure: {{leaderOnly, `{"streams": [{"stream": "ZmZmZmZmZmZmZmZmZmZmZg=="}]}`, ""}},

	dmtv1connect.FederationBeginProcedure: {
		{freshOrError, `{"read": "$READ"}`, freshIndex},
		{freshOrNotice, `{"may_be_stale": true}`, freshIndex},
	},
	dmtv1connect.FederationReadProcedure: probesOfEachKindOfPart(),

	"/api/v1/query":       {{freshOrError, "/api/v1/query?" + latPromQL, "fresh-node"}},
	"/api/v1/query_range": {{freshOrNotice, "/api/v1/query_range?start=$NOW&end=$NOW&step=10&" + latPromQL, "fresh-node"}},
	"/api/v1/series":      {{freshOrNotice, "/api/v1/series?match[]=lat&read=$READ", "fresh-route"}},
	"/api/v1/labels":      {{freshOrNotice, "/api/v1/labels?read=$READ", "fresh_label"}},
	"/api/v1/metadata":    {{freshOrNotice, "/api/v1/metadata?read=$READ", "fresh_metric"}},
	"/api/v1/label/{name}/values": {
		{freshOrNotice, "/api/v1/label/route/values?read=$READ", "fresh-route"},
		{freshOrNotice, "/api/v1/label/node/values?read=$READ", "fresh-node"},
		{freshOrNotice, "/api/v1/label/__name__/values?read=$READ", "fresh_metric"},
	},

	"/probe": {
		{freshOrError, "/probe?record=n=sum+by+(node)+(increase(lat_count[10m]))", "fresh-node"},
		{freshOrError, "/probe?record=n=sum+by+(node)+(increase(lat_count[10m]))&read=stale", "fresh-node"},
	},

	"/{$}":      {{freshOrQuickNotice, "/", "fresh_metric"}},
	"/metric":   {{freshOrNotice, "/metric?metric=lat{*}&last=10m&read=$READ", "fresh-node"}},
	"/changes":  {{freshOrNotice, "/changes?names=fresh_metric&read=$READ", "in enough steps"}},
	"/explain":  {{freshOrNotice, "/explain?metric=lat{*}&last=10m&quantile=0.5&read=$READ", `>\s*2\s*<`}},
	"/plot.svg": {{freshOrError, "/plot.svg?metric=fresh_metric&last=10m&read=$READ", "<svg"}},

	"/cluster":                               {{localState, "/cluster", ""}},
	"/usage":                                 {{localState, "/usage", "fresh_metric"}},
	"/metrics":                               {{localState, "/metrics", `\ndmt_raft_applied_index (\d+)`}},
	dmtv1connect.TrackerStatusProcedure:      {{localState, `{}`, ""}},
	dmtv1connect.TrackerUsageProcedure:       {{localState, `{}`, "fresh_metric"}},
	dmtv1connect.FederationIdentifyProcedure: {{localState, `{"with_status": true}`, ""}},
}

// probesOfEachKindOfPart returns the reads of a gateway that has called Begin at the leader.
func probesOfEachKindOfPart() (probes []readProbe) {
	for _, number := range slices.Sorted(maps.Keys(dmtv1.ReadRequest_Kind_name)) {
		subject := `"filter": {"names": {"texts": ["lat"]}}, "labels": ["route"], "limit": 10`
		switch dmtv1.ReadRequest_Kind(number) {
		case dmtv1.ReadRequest_KIND_UNSPECIFIED:
			continue
		case dmtv1.ReadRequest_PARTIALS, dmtv1.ReadRequest_SKETCHES, dmtv1.ReadRequest_UNMATCHED,
			dmtv1.ReadRequest_KNOWN_NODES, dmtv1.ReadRequest_NODES:
			subject = `"query": {"metric": "lat{*}"}`
		}

		request := fmt.Sprintf(`{"kind": %q, %s, $BEGUN}`, dmtv1.ReadRequest_Kind_name[number], subject)
		probes = append(probes, readProbe{freshOrError, request, freshIndex})
	}
	return probes
}

// writeRoutes change the cluster or a member.
var writeRoutes = []string{
	dmtv1connect.TrackerIngestProcedure, dmtv1connect.TrackerAddValuesProcedure, otlpProcedure, "/v1/metrics", "/api/v1/write",
	dmtv1connect.TrackerJoinProcedure, dmtv1connect.TrackerRemoveProcedure, dmtv1connect.TrackerTransferProcedure,
	dmtv1connect.TrackerDeleteProcedure, dmtv1connect.TrackerQuarantineProcedure, dmtv1connect.TrackerSetRetentionProcedure, dmtv1connect.TrackerSetRetentionRuleProcedure,
	dmtv1connect.TrackerAcceptClockProcedure, dmtv1connect.TrackerSetClockProcedure,
	dmtv1connect.TrackerSetTokenProcedure, dmtv1connect.TrackerRevokeTokenProcedure,
	dmtv1connect.TrackerVerifyProcedure, dmtv1connect.TrackerCompactProcedure, dmtv1connect.TrackerImportProcedure,
	dmtv1connect.TrackerWriteLoadsProcedure,
}

// statelessRoutes return nothing that the log replicates.
var statelessRoutes = []string{
	// These collect the sender outcomes and verification results that each member keeps in memory.
	dmtv1connect.TrackerSendersProcedure, "/senders", dmtv1connect.TrackerVerificationProcedure,

	// These are constant on a member, or come from the upstream Prometheus.
	dmtv1connect.TrackerSharedSeriesProcedure, "/page.js", "/" + api.ProtoFile,
	"/api/v1/format_query", "/api/v1/status/buildinfo", "/api/v1/status/flags", "/api/v1/targets",
	"/api/v1/query_exemplars", "/api/v1/rules", "/api/v1/alerts",
	"/grpc.reflection.v1.ServerReflection/", "/grpc.reflection.v1alpha.ServerReflection/",

	// These concern the process, the caller's session, or the protocol between members.
	"/healthz", "/readyz", "/-/healthy", "/-/ready", "/grpc.health.v1.Health/", pprofPath,
	"/login", "/logout", "/raft", "/" + dmtv1connect.PeerName + "/", dmtv1connect.PeerSendersProcedure,
}

// methodOf returns the RPC of a route, or nil.
func methodOf(pattern string) protoreflect.MethodDescriptor {
	name := strings.ReplaceAll(strings.TrimPrefix(pattern, "/"), "/", ".")
	found, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
	method, _ := found.(protoreflect.MethodDescriptor)
	return method
}

func hasNoSideEffects(method protoreflect.MethodDescriptor) bool {
	options, _ := method.Options().(*descriptorpb.MethodOptions)
	return options.GetIdempotencyLevel() == descriptorpb.MethodOptions_NO_SIDE_EFFECTS
}

// publicPattern returns the pattern of the public route that a route for members repeats, or else its own.
func publicPattern(rt route.Route) string {
	if public := strings.TrimPrefix(rt.Pattern, api.MemberPrefix); methodOf(public) != nil {
		return public
	}
	return rt.Pattern
}

func TestLaggingFollower_EveryRouteIsClassified(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv, _ := startSingleMember(t)
		classified := slices.Concat(slices.Collect(maps.Keys(readProbes)), writeRoutes, statelessRoutes)

		var patterns []string
		for _, rt := range srv.routes(Options{}) {
			pattern := publicPattern(rt)
			patterns = append(patterns, pattern)
			if !slices.Contains(classified, pattern) {
				t.Errorf("%s is not in readProbes, writeRoutes or statelessRoutes", pattern)
			}

			method := methodOf(pattern)
			isRead := rt.Permission == route.Read || method != nil && hasNoSideEffects(method)
			if isRead && slices.Contains(writeRoutes, pattern) {
				t.Errorf("%s is in writeRoutes, but it only reads", pattern)
			}
		}

		for _, pattern := range classified {
			if !slices.Contains(patterns, pattern) {
				t.Errorf("%s is classified, but is not in the route table", pattern)
			}
		}
	})
}

// readCall is a probe in one protocol.
type readCall struct {
	readProbe
	name string
	send func(ctx context.Context, request string) (response string, err error)
	// isForwarded marks a call that claims to come from another member, which the follower must not forward again.
	isForwarded bool
}

// readOutcome is the response to a readCall. Errors have a connect.Code.
type readOutcome struct {
	readCall
	response  string
	err       error
	hasWaited bool // it arrived after the end of the lag
}

func (o readOutcome) String() string {
	return fmt.Sprintf("%s %s = %.300q, %v", o.name, o.request, o.response, o.err)
}

// hasStaleNotice reports whether the response says that it may be out of date. A gateway gets only the cause.
func (o readOutcome) hasStaleNotice() bool {
	return strings.Contains(o.response, "may be out of date") || strings.Contains(o.response, `"staleCause"`)
}

// isUnavailable reports whether the follower has declined to answer. Other errors, such as not_found, are answers.
func (o readOutcome) isUnavailable() bool {
	code := connect.CodeOf(o.err)
	return code == connect.CodeUnavailable || code == connect.CodeDeadlineExceeded
}

func (c *laggingCluster) isFresh(o readOutcome) bool {
	match := regexp.MustCompile(o.fresh).FindStringSubmatch(o.response)
	if o.err != nil || match == nil {
		return false
	}
	if len(match) == 1 {
		return true
	}

	index, err := strconv.ParseUint(match[1], 10, 64)
	return err == nil && index >= c.lastIndex
}

// readCalls returns each probe of each route, in all protocols of the route.
func (c *laggingCluster) readCalls() (calls []readCall) {
	for _, rt := range c.follower.routes(Options{}) {
		pattern := publicPattern(rt)
		method := methodOf(pattern)

		for _, probe := range readProbes[pattern] {
			add := func(protocol string, send func(context.Context, string) (string, error)) {
				calls = append(calls, readCall{probe, protocol + " " + rt.Pattern, send, pattern != rt.Pattern})
			}

			if method == nil {
				add("GET", c.getURL)
				if slices.Contains(rt.Methods, http.MethodPost) {
					add("POST", c.postForm)
				}
				continue
			}

			add("Connect", c.rpcSender(rt.Pattern, method))
			if pattern != rt.Pattern || method.Parent().FullName() != dmtv1connect.TrackerName {
				continue // only dmt itself calls it
			}
			add("gRPC-Web", c.rpcSender(pattern, method, connect.WithGRPCWeb()))
			add("JSON", func(ctx context.Context, message string) (string, error) {
				return c.sendHTTP(ctx, http.MethodPost, pattern, "application/json", message)
			})
			if hasNoSideEffects(method) && !method.IsStreamingServer() {
				add("GET", func(ctx context.Context, message string) (string, error) {
					return c.getURL(ctx, pattern+"?encoding=json&message="+url.QueryEscape(message))
				})
			}
		}
	}
	return calls
}

// isEnough reports whether a message decides a stream that is endless or long: a result of Watch, or the head of Backup.
func isEnough(path, message string) bool {
	isWatch := strings.HasSuffix(path, dmtv1connect.TrackerWatchProcedure)
	return isWatch && strings.Contains(message, `"results"`) || strings.HasSuffix(path, dmtv1connect.TrackerBackupProcedure)
}

// rpcSender returns a function that calls an RPC in a binary protocol. It converts from and to JSON.
func (c *laggingCluster) rpcSender(
	path string, method protoreflect.MethodDescriptor, options ...connect.ClientOption,
) func(context.Context, string) (string, error) {
	initialise := connect.WithResponseInitializer(func(_ connect.Spec, m any) error {
		*m.(*dynamicpb.Message) = *dynamicpb.NewMessage(method.Output())
		return nil
	})
	options = append(options, initialise)
	client := connect.NewClient[dynamicpb.Message, dynamicpb.Message](c.client, "http://"+c.follower.Addr()+path, options...)

	return func(ctx context.Context, message string) (string, error) {
		req := connect.NewRequest(dynamicpb.NewMessage(method.Input()))
		req.Header().Set(api.ForwardedHeader, "1") // a member removes it from the requests of clients
		if err := protojson.Unmarshal([]byte(message), req.Msg); err != nil {
			return "", err
		}

		if !method.IsStreamingServer() {
			res, err := client.CallUnary(ctx, req)
			if err != nil {
				return "", err
			}
			return protojson.Format(res.Msg), nil
		}

		ctx, cancel := context.WithCancel(ctx)
		stream, err := client.CallServerStream(ctx, req)
		if err != nil {
			cancel()
			return "", err
		}
		defer stream.Close()
		defer cancel() // before Close, which would read the rest

		var response strings.Builder
		for stream.Receive() {
			response.WriteString(protojson.Format(stream.Msg()))
			if isEnough(path, response.String()) {
				break
			}
		}
		return response.String(), stream.Err()
	}
}

func (c *laggingCluster) getURL(ctx context.Context, target string) (string, error) {
	return c.sendHTTP(ctx, http.MethodGet, target, "", "")
}

func (c *laggingCluster) postForm(ctx context.Context, target string) (string, error) {
	path, form, _ := strings.Cut(target, "?")
	return c.sendHTTP(ctx, http.MethodPost, path, "application/x-www-form-urlencoded", form)
}

func (c *laggingCluster) sendHTTP(ctx context.Context, method, target, contentType, body string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+c.follower.Addr()+target, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	req.Header.Set("Content-Type", contentType)

	res, err := c.client.Do(req)
	if err != nil {
		return "", withDeadlineCode(ctx, err)
	}
	defer res.Body.Close()

	var response strings.Builder
	lines := bufio.NewReader(res.Body)
	for {
		line, err := lines.ReadString('\n')
		response.WriteString(line)
		if err == io.EOF || isEnough(target, line) {
			break
		}
		if err != nil {
			return response.String(), withDeadlineCode(ctx, err)
		}
	}

	text := response.String()
	switch {
	case res.StatusCode == http.StatusServiceUnavailable || strings.Contains(text, `{"error":{"code":"unavailable"`):
		return text, connect.NewError(connect.CodeUnavailable, fmt.Errorf("status %d", res.StatusCode))
	case res.StatusCode != http.StatusOK:
		return text, fmt.Errorf("status %d", res.StatusCode)
	default:
		return text, nil
	}
}

func withDeadlineCode(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return connect.NewError(connect.CodeDeadlineExceeded, err)
	}
	return err
}

// begunFields returns the fields of a ReadRequest that follow from a call of Begin at the leader.
func (c *laggingCluster) begunFields() string {
	begun := c.beginAtLeader()
	return fmt.Sprintf(`"cluster_id": %q, "min_index": %d, "precision": %d, "grid": %s`,
		begun.GetClusterId(), c.lastIndex, begun.GetPrecision(), protojson.Format(begun.GetRetained()))
}

// readTimeLimit exceeds the time that any read waits for its barrier, but not the follower's election timeout.
const readTimeLimit = 8 * time.Second

// sendAll makes calls at the same time, and returns their outcomes. With a read level, it makes only the calls that
// have one.
func (c *laggingCluster) sendAll(level string) []readOutcome {
	ctx, cancel := context.WithTimeout(c.t.Context(), readTimeLimit)
	defer cancel()
	expand := strings.NewReplacer("$READ", level, "$NOW", fmt.Sprint(time.Now().Unix()), "$BEGUN", c.begunFields())

	calls := slices.DeleteFunc(c.readCalls(), func(call readCall) bool {
		return level != "" && !strings.Contains(call.request, "$READ")
	})
	outcomes := make([]readOutcome, len(calls))

	var running sync.WaitGroup
	usageTurn := make(chan struct{}, 1) // a member rejects a third concurrent report of usage
	for i, call := range calls {
		running.Go(func() {
			if strings.HasSuffix(strings.ToLower(call.name), "/usage") {
				usageTurn <- struct{}{}
				defer func() { <-usageTurn }()
			}

			response, err := call.send(ctx, expand.Replace(call.request))
			outcomes[i] = readOutcome{call, response, err, !c.isLagging()}
		})
	}
	running.Wait()
	synctest.Wait() // the handlers of abandoned streams end, because a member allows only maxBackups

	return outcomes
}

// checkWithoutBarrier checks the outcome of a call that needs no barrier on the follower. It returns false for others.
func (c *laggingCluster) checkWithoutBarrier(o readOutcome) bool {
	c.t.Helper()
	switch {
	case o.promise == localState:
		if o.err != nil || o.hasWaited || o.fresh != "" && c.isFresh(o) {
			c.t.Errorf("%v, waited: %v; want the local state at once", o, o.hasWaited)
		}
	case o.promise == freshOrQuickNotice:
		if o.err != nil || o.hasWaited || !o.hasStaleNotice() {
			c.t.Errorf("%v, waited: %v; want the notice that it may be out of date", o, o.hasWaited)
		}
	case o.promise == leaderOnly && o.isForwarded:
		if !o.isUnavailable() {
			c.t.Errorf("%v; want unavailable, because only the leader may answer", o)
		}
	case o.promise == leaderOnly:
		if !c.isFresh(o) {
			c.t.Errorf("%v; want the leader's response, with %q", o, o.fresh)
		}
	default:
		return false
	}
	return true
}

func TestLaggingFollower_ReadsWaitForAcknowledgedWrites(t *testing.T) {
	t.Parallel()
	for _, level := range []string{"", "leader"} {
		t.Run(cmp.Or(level, "default"), func(t *testing.T) {
			withLaggingCluster(t, func(t *testing.T, c *laggingCluster) {
				before := c.sendAll(level)
				c.lagAndWrite()
				for _, o := range before {
					if o.fresh != "" && c.isFresh(o) {
						t.Errorf("before the writes, %v; want no match of %q", o, o.fresh)
					}
				}

				c.endLagSoon()
				for _, o := range c.sendAll(level) {
					if !c.checkWithoutBarrier(o) && !c.isFresh(o) {
						t.Errorf("%v; want a match of %q", o, o.fresh)
					}
				}
			})
		})
	}
}

func TestLaggingFollower_ReadsFailOrWarnIfTheLagContinues(t *testing.T) {
	t.Parallel()
	for _, level := range []string{"", "linearizable"} {
		t.Run(cmp.Or(level, "default"), func(t *testing.T) {
			withLaggingCluster(t, func(t *testing.T, c *laggingCluster) {
				c.lagAndWrite()

				for _, o := range c.sendAll(level) {
					switch {
					case c.checkWithoutBarrier(o):
					case o.promise == freshOrNotice && level == "":
						if o.err != nil || !o.hasStaleNotice() {
							t.Errorf("%v; want the notice that it may be out of date", o)
						}
					case !o.isUnavailable():
						t.Errorf("%v; want unavailable", o)
					}
				}
			})
		})
	}
}

// This is the control: it shows that the follower does lag, and that nothing but the barrier holds the reads up.
func TestLaggingFollower_StaleReadsReturnTheOldState(t *testing.T) {
	testenv.Long(t)
	withLaggingCluster(t, func(t *testing.T, c *laggingCluster) {
		c.lagAndWrite()
		c.endLagSoon()

		for _, o := range c.sendAll("stale") {
			if o.hasWaited || o.isUnavailable() || c.isFresh(o) {
				t.Errorf("%v, waited: %v; want the old state at once", o, o.hasWaited)
			}
		}
	})
}
