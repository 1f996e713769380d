package server

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxUsageReports limits the concurrent reports of usage. Each keeps a core and the disk busy.
const maxUsageReports = 2

// leaderStreamsTimeout is how long a hung leader delays a report. A shorter time cuts off a leader with millions of streams.
const leaderStreamsTimeout = 2 * time.Second

// Usage reports the cost of each metric name on this member. It takes no read barrier, because a member
// that is short of disk receives no entries.
func (s *Server) Usage(ctx context.Context, req *dmtv1.UsageRequest) (*dmtv1.UsageResponse, error) {
	res, err := s.reportUsage(ctx, req)
	if err != nil {
		return nil, s.errMapper.Map(err)
	}
	return res, nil
}

func (s *Server) reportUsage(ctx context.Context, req *dmtv1.UsageRequest) (*dmtv1.UsageResponse, error) {
	caller := auth.CallerOf(ctx)
	o, err := parseUsageRequest(req, caller)
	if err != nil {
		return nil, err
	}

	if err := s.usageLimiter.acquire(maxUsageReports, "reports of usage"); err != nil {
		return nil, err
	}
	defer s.usageLimiter.release()

	store := s.raftNode.Store()
	limits := s.cardinalityLimiter.UsageByName(store)
	o.Limits = usage.Counts{
		LiveLabelSets: int(findLimit(limits, "metrics").GetLimit()),
		LiveSeries:    int(findLimit(limits, "series").GetLimit()),
		OwnNodes:      int(findLimit(limits, "nodes").GetLimit()),
		Streams:       int(findLimit(limits, "streams").GetLimit()),
	}

	if streams := findLimit(limits, "streams"); streams.GetUsed() > 0 {
		if leader := s.fetchLeaderStreams(ctx); leader.GetLimit() != nil {
			o.LeaderStreams = leader.GetStreamsByName()
			limits[slices.Index(limits, streams)] = leader.GetLimit()
		}
	}

	// A removal that ends during the report must still be mentioned, so count them first.
	pendingRemovals := store.Stats().RemovalBacklog
	report, err := store.Usage(ctx, o)
	if err != nil {
		return nil, err
	}

	res := &dmtv1.UsageResponse{Id: s.raftNode.ID(), NameCount: uint32(report.NameCount)}
	if o.Order != "" {
		res.Sort = new(req.GetSort())
	}
	for _, n := range report.Names {
		res.Names = append(res.Names, nameUsageToProto(n, report.Forecast != nil))
	}
	if !caller.Scoped {
		disk := s.readDisk()
		res.Limits = append(limits, byteLimitToProto(disk, report.Largest))
		res.Member = diskUsageToProto(disk, report.Forecast)
		res.Member.UnnamedStreams = uint64(report.UnnamedStreams)
		res.Member.PendingRemovals = uint64(pendingRemovals)
	}
	return res, caller.Recheck()
}

// parseUsageRequest returns options that select only names that the caller may see.
func parseUsageRequest(req *dmtv1.UsageRequest, caller *auth.Caller) (usage.Options, error) {
	pattern, err := window.CompileNodes([]string{cmp.Or(intake.MapPunctuation(strings.TrimSpace(req.GetPattern())), "*")})
	if err != nil {
		return usage.Options{}, window.InField(err, "pattern")
	}

	limit := cmp.Or(req.GetLimit(), api.DefaultUsageNames)
	if limit > api.MaxUsageNames {
		return usage.Options{}, &window.InputError{
			Field: "limit", Reason: window.ReasonRange, Limit: fmt.Sprint(api.MaxUsageNames),
			Message: fmt.Sprintf("%d is more than %d; select names with a pattern", limit, api.MaxUsageNames),
		}
	}

	order := usage.Order(req.GetSort())
	if !order.IsValid() {
		return usage.Options{}, &window.InputError{
			Field: "sort", Reason: window.ReasonRange, Message: "want one of " + strings.Join(usage.Columns, ", "),
		}
	}

	return usage.Options{
		IsSelected: func(name string) bool { return pattern.Match(name) && caller.CanSee(window.Metric(name)) },
		MaxNames:   int(limit),
		Order:      order,
	}, nil
}

// findLimit returns nil if no limit has the name.
func findLimit(limits []*dmtv1.LimitUsage, name string) *dmtv1.LimitUsage {
	for _, l := range limits {
		if l.GetName() == name {
			return l
		}
	}
	return nil
}

// fetchLeaderStreams asks the leader for its streams, because no other member learns the names of OTLP streams. It
// returns nil on the leader and after a failure, and the report then tells of unnamed streams.
func (s *Server) fetchLeaderStreams(ctx context.Context) *dmtv1.PeerStreamUsageResponse {
	leader := s.forwarder.Leader().Address
	if leader == "" || leader == s.advertiseAddr {
		return nil
	}
	clients, err := s.peers.Clients(leader)
	if err != nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, leaderStreamsTimeout)
	defer cancel()
	res, err := clients.Peer.StreamUsage(ctx, &dmtv1.PeerStreamUsageRequest{ClusterId: s.raftNode.ClusterID()})
	if err != nil {
		return nil
	}
	return res
}

// StreamUsage returns this member's streams by name to another member.
func (p peerService) StreamUsage(ctx context.Context, req *dmtv1.PeerStreamUsageRequest) (*dmtv1.PeerStreamUsageResponse, error) {
	if err := p.checkClusterID(req.GetClusterId()); err != nil {
		return nil, err
	}

	store := p.raftNode.Store()
	report, err := store.Usage(ctx, usage.Options{
		IsSelected: func(string) bool { return true }, MaxNames: api.MaxUsageNames, Order: "streams", CountsOnly: true,
	})
	if err != nil {
		return nil, p.errMapper.Map(err)
	}

	res := &dmtv1.PeerStreamUsageResponse{
		StreamsByName: make(map[string]uint64),
		Limit:         findLimit(p.cardinalityLimiter.UsageByName(store), "streams"),
	}
	for _, n := range report.Names {
		res.StreamsByName[n.Name] = uint64(n.Streams)
	}
	return res, nil
}

// readDisk returns the present state of the member's disk.
func (s *Server) readDisk() usage.Disk {
	h := s.raftNode.HandleHeartbeat()
	return usage.Disk{
		FileBytes:     s.raftNode.Store().SizeBytes(),
		ReusableBytes: s.raftNode.Store().FreeBytes(),
		FreeBytes:     h.FreeDiskBytes,
		MinFreeBytes:  max(0, s.raftNode.MinFreeDisk()),
		NeededBytes:   max(0, h.MinFreeDisk),
		CopyBytes:     s.raftNode.CompactionCopyBytes(),
	}
}

func nameUsageToProto(n usage.Name, hasGrowth bool) *dmtv1.NameUsage {
	m := &dmtv1.NameUsage{
		Name: n.Name, Bytes: n.Bytes,
		LiveLabelSets: uint64(n.LiveLabelSets), PastLabelSets: uint64(n.PastLabelSets),
		LiveSeries: uint64(n.LiveSeries), OwnNodes: new(uint64(n.OwnNodes)), Streams: uint64(n.Streams),
		TopLabel: n.TopLabel, TopLabelValues: uint64(n.TopLabelValues),
	}
	if hasGrowth {
		m.DailyGrowthBytes = &n.GrowthBytes
	}
	return m
}

// byteLimitToProto describes the disk as a limit on the state file.
func byteLimitToProto(d usage.Disk, largest usage.Name) *dmtv1.LimitUsage {
	l := &dmtv1.LimitUsage{
		Name: "bytes", Used: uint64(d.UsedBytes()), LargestName: largest.Name, LargestNameUsed: uint64(largest.Bytes),
	}
	if d.FreeBytes >= 0 {
		l.Limit = uint64(d.UsedBytes() + d.RoomBytes())
	}
	return l
}

func diskUsageToProto(d usage.Disk, f *usage.Forecast) *dmtv1.MemberUsage {
	const day = 24 * time.Hour
	m := &dmtv1.MemberUsage{
		FileBytes: d.FileBytes, ReusableBytes: d.ReusableBytes, FreeDiskBytes: d.FreeBytes, MinFreeDiskBytes: d.MinFreeBytes,
	}
	if f != nil {
		m.DailyGrowthBytes = new(int64(math.Round(f.Growth(day))))
	}

	left, isKnown := d.TimeUntilFull(f)
	switch {
	case !isKnown:
		m.Forecast = api.ForecastUnknown
	case left == usage.Never:
		m.Forecast = api.ForecastLasting
	case left == 0:
		m.Forecast = api.ForecastFull
		m.DaysUntilFull = new(0.0)
	default:
		m.Forecast = api.ForecastFilling
		m.DaysUntilFull = new(float64(left) / float64(day))
	}
	return m
}
