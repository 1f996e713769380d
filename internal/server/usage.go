package server

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxUsageReports limits the concurrent reports of usage. Each keeps a core and the disk busy.
const maxUsageReports = 2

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
	pattern, err := window.CompileNodes([]string{cmp.Or(req.GetPattern(), "*")})
	if err != nil {
		return nil, window.InField(err, "pattern")
	}
	limit := cmp.Or(req.GetLimit(), api.DefaultUsageNames)
	if limit > api.MaxUsageNames {
		return nil, &window.InputError{
			Field: "limit", Reason: window.ReasonRange, Limit: fmt.Sprint(api.MaxUsageNames),
			Message: fmt.Sprintf("%d is more than %d; select names with a pattern", limit, api.MaxUsageNames),
		}
	}

	if err := s.usageLimiter.acquire(maxUsageReports, "reports of usage"); err != nil {
		return nil, err
	}
	defer s.usageLimiter.release()

	// A removal that ends during the report must still be mentioned, so count them first.
	pendingRemovals := s.raftNode.Store().Stats().RemovalBacklog
	caller := auth.CallerOf(ctx)
	isSelected := func(name string) bool { return pattern.Match(name) && caller.CanSee(window.Metric(name)) }
	report, err := s.raftNode.Store().Usage(ctx, isSelected, int(limit))
	if err != nil {
		return nil, err
	}

	res := &dmtv1.UsageResponse{Id: s.raftNode.ID(), NameCount: uint32(report.NameCount)}
	for _, n := range report.Names {
		res.Names = append(res.Names, nameUsageToProto(n, report.Forecast != nil))
	}
	if !caller.Scoped {
		res.Member = diskUsageToProto(s.readDisk(), report.Forecast)
		res.Member.UnnamedStreams = uint64(report.UnnamedStreams)
		res.Member.PendingRemovals = uint64(pendingRemovals)
	}
	return res, caller.Recheck()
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
		LiveSeries: uint64(n.LiveSeries), Streams: uint64(n.Streams),
		TopLabel: n.TopLabel, TopLabelValues: uint64(n.TopLabelValues),
	}
	if hasGrowth {
		m.DailyGrowthBytes = &n.GrowthBytes
	}
	return m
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
