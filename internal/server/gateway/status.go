package gateway

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// statusTimeout is how long a cluster that hangs delays the status, which released clients fetch before each
// command. A member takes up to 1.7 s if others hang.
const statusTimeout = 2 * time.Second

// gatewayID stands in for the IDs that clients expect in a status.
const gatewayID = "gateway"

// Describe returns the status of the clusters that contact selects; see StatusRequest.clusters. With an error,
// the status is not nil but incomplete.
func (g *Clusters) Describe(ctx context.Context, contact string) (*dmtv1.StatusResponse, error) {
	res := &dmtv1.StatusResponse{
		Id:        gatewayID,
		ClusterId: gatewayID,
		LeaderId:  gatewayID,
		Precision: sketch.DefaultPrecision,
		Clock:     timestamppb.Now(),
		Tiers:     api.TiersToProto(window.ForeverTiers()),
		Gateway:   new(dmtv1.GatewayStatus),
	}

	// A cluster that is not contacted cannot authorise the caller, and so is not listed.
	var contacted []*cluster
	switch contact {
	case "", api.ContactAll:
		contacted = g.all
	case api.ContactWrites:
		if g.writeTo != nil {
			contacted = []*cluster{g.writeTo}
		}
	case api.ContactNone:
	default:
		return res, &window.InputError{
			Field:   "clusters",
			Reason:  window.ReasonUnknown,
			Message: `must be "all", "writes" or "none"`,
		}
	}

	errs := make([]error, len(contacted))
	list := inParallel(contacted, func(c *cluster) *dmtv1.ClusterStatus {
		status, err := g.statusOf(ctx, c)
		errs[slices.Index(contacted, c)] = err
		return &dmtv1.ClusterStatus{
			Name:      c.name,
			Addresses: c.addresses,
			Writes:    c == g.writeTo,
			Status:    status,
		}
	})
	res.Gateway.Clusters = list
	res.Warnings = compareClusters(list, errs)

	isGranted := slices.ContainsFunc(list, func(c *dmtv1.ClusterStatus) bool {
		return c.GetStatus() != nil
	})
	for i, c := range list {
		err := errs[i]
		c.State = stateOf(err)
		if err != nil {
			c.Error = err.Error()
		}

		switch c.State {
		case api.ClusterOK:
		case api.ClusterDenied:
			if c.GetWrites() || !isGranted {
				res.Gateway.Clusters = nil
				return res, joinFailures(err)
			}
		default:
			RaiseAlarm(res, "cluster_"+c.State, c.Error)
		}
		summarise(res, c)
	}
	return res, nil
}

func (g *Clusters) statusOf(ctx context.Context, c *cluster) (*dmtv1.StatusResponse, error) {
	timeout := timeoutWithin(ctx, min(g.cfg.Timeout, statusTimeout))
	res, err := c.identify(ctx, timeout, &dmtv1.IdentifyRequest{WithStatus: true})
	if err != nil {
		return nil, err
	}

	status := res.GetStatus()
	if status.GetLeaderId() == "" {
		return status, &clusterError{
			name:  c.name,
			state: api.ClusterUnavailable,
			text:  "it has no leader",
		}
	}
	return status, c.verifyID(ctx, res.GetClusterId())
}

// compareClusters sets the errors of the clusters that cannot be merged, and describes unequal settings.
func compareClusters(list []*dmtv1.ClusterStatus, errs []error) []string {
	var settings []clusterSettings
	for i, c := range list {
		name := c.GetName()
		status := c.GetStatus()

		for _, other := range list[:i] {
			otherID := other.GetStatus().GetClusterId()
			err := duplicateError(name, status.GetClusterId(), other.GetName(), otherID)
			errs[i] = cmp.Or(errs[i], err)
		}

		text := ""
		for _, t := range status.GetTiers() {
			keepNode := cmp.Or(t.GetKeepNode(), "forever")
			keepFleet := cmp.Or(t.GetKeepFleet(), "forever")
			text += fmt.Sprintf("%s node=%s fleet=%s\n", t.GetWidth(), keepNode, keepFleet)
		}
		tiers, err := window.ParseTiers(text)
		if err != nil {
			continue // the cluster has not responded
		}

		if len(settings) > 0 && !tiers.SameWidths(settings[0].tiers) {
			errs[i] = cmp.Or(errs[i], widthsError(name, settings[0].name))
			continue
		}
		settings = append(settings, clusterSettings{
			name:      name,
			precision: int(status.GetPrecision()),
			tiers:     tiers,
		})
	}
	return describeDifferences(settings)
}

// summarise adds a cluster to the status of the gateway. Writers take the gateway for the cluster that receives
// their values, so it has that identity.
func summarise(res *dmtv1.StatusResponse, c *dmtv1.ClusterStatus) {
	own := c.GetStatus()
	if c.GetWrites() {
		res.ClusterId = own.GetClusterId()
		res.History = own.GetHistory()
		res.LeaderId = own.GetLeaderId()
		res.Term = own.GetTerm()
		res.Precision = own.GetPrecision()
		res.Tiers = own.GetTiers()
		res.Clock = own.GetClock()
		res.WallClock = own.GetWallClock()
		res.ClusterFormat = own.GetClusterFormat()
		if own != nil {
			res.ClockAgreed = own.ClockAgreed
		}
	}

	res.AppliedIndex += own.GetAppliedIndex()
	res.CommitIndex += own.GetCommitIndex()
	res.Quarantines += own.GetQuarantines()
	res.PendingRemovals += own.GetPendingRemovals()
	res.ContinuingLoss = lists.SortedSet(append(res.ContinuingLoss, own.GetContinuingLoss()...))

	for _, alarm := range own.GetAlarms() {
		place := "in cluster " + c.GetName()
		before := len(res.AlarmDetails)
		for _, d := range own.GetAlarmDetails() {
			if d.GetAlarm() == alarm {
				RaiseAlarm(res, alarm, place+": "+d.GetText())
			}
		}
		if len(res.AlarmDetails) == before {
			RaiseAlarm(res, alarm, place)
		}

		for _, d := range res.AlarmDetails[before:] {
			d.Cluster = new(c.GetName())
		}
	}
}

// RaiseAlarm adds an alarm to a status.
func RaiseAlarm(res *dmtv1.StatusResponse, name, text string) {
	if !slices.Contains(res.Alarms, name) {
		res.Alarms = append(res.Alarms, name)
	}
	res.AlarmDetails = append(res.AlarmDetails, &dmtv1.AlarmDetail{Alarm: name, Text: text})
}
