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
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// statusTimeout is how long a cluster that hangs delays the status, which released clients fetch before each
// command. A member takes up to a second if its leader hangs.
const statusTimeout = 2 * time.Second

// gatewayID stands in for the IDs that clients expect in a status.
const gatewayID = "gateway"

// Describe returns the status of the clusters that contact selects; see StatusRequest.clusters. With an error,
// the status is not nil but incomplete.
func (g *Clusters) Describe(ctx context.Context, contact string) (*dmtv1.StatusResponse, error) {
	res := &dmtv1.StatusResponse{
		Id: gatewayID, ClusterId: gatewayID, LeaderId: gatewayID, Precision: sketch.DefaultPrecision, Clock: timestamppb.Now(),
		Tiers: api.TiersToProto(window.ForeverTiers()), Gateway: new(dmtv1.GatewayStatus),
	}
	if !slices.Contains([]string{"", api.ContactAll, api.ContactWrites, api.ContactNone}, contact) {
		return res, &window.InputError{Field: "clusters", Reason: window.ReasonUnknown, Message: `must be "all", "writes" or "none"`}
	}
	// A cluster that is not contacted cannot authorise the caller, and so is not listed.
	contacted := slices.DeleteFunc(slices.Clone(g.all), func(c *cluster) bool {
		return contact == api.ContactNone || contact == api.ContactWrites && c != g.writeTo
	})
	errs := make([]error, len(contacted))
	list := inParallel(contacted, func(c *cluster) *dmtv1.ClusterStatus {
		own := &dmtv1.ClusterStatus{Name: c.name, Addresses: c.addresses, Writes: c == g.writeTo}
		own.Status, errs[slices.Index(contacted, c)] = g.statusOf(ctx, c)
		return own
	})
	res.Gateway.Clusters, res.Warnings = list, compareClusters(list, errs)
	isGranted := slices.ContainsFunc(list, func(c *dmtv1.ClusterStatus) bool { return c.GetStatus() != nil })
	for i, c := range list {
		c.State = stateOf(errs[i])
		if errs[i] != nil {
			c.Error = errs[i].Error()
		}
		switch {
		case c.State == api.ClusterDenied && (c.GetWrites() || !isGranted):
			res.Gateway.Clusters = nil
			return res, joinFailures(errs[i])
		case c.State != api.ClusterDenied && c.State != api.ClusterOK:
			RaiseAlarm(res, "cluster_"+c.State, c.Error)
		}
		summarise(res, c)
	}
	return res, nil
}

func (g *Clusters) statusOf(ctx context.Context, c *cluster) (*dmtv1.StatusResponse, error) {
	res, err := c.identify(ctx, timeoutWithin(ctx, min(g.cfg.Timeout, statusTimeout)), &dmtv1.IdentifyRequest{WithStatus: true})
	if err != nil {
		return nil, err
	}
	if res.GetStatus().GetLeaderId() == "" {
		return res.GetStatus(), &clusterError{name: c.name, state: api.ClusterUnavailable, text: "it has no leader"}
	}
	return res.GetStatus(), c.verifyID(ctx, res.GetClusterId())
}

// compareClusters sets the errors of the clusters that cannot be merged, and describes unequal settings.
func compareClusters(list []*dmtv1.ClusterStatus, errs []error) []string {
	var settings []clusterSettings
	for i, c := range list {
		for _, other := range list[:i] {
			errs[i] = cmp.Or(errs[i], duplicateError(c.GetName(), c.GetStatus().GetClusterId(), other.GetName(), other.GetStatus().GetClusterId()))
		}
		text := ""
		for _, t := range c.GetStatus().GetTiers() {
			text += fmt.Sprintf("%s node=%s fleet=%s\n", t.GetWidth(), cmp.Or(t.GetKeepNode(), "forever"), cmp.Or(t.GetKeepFleet(), "forever"))
		}
		switch tiers, err := window.ParseTiers(text); {
		case err != nil: // the cluster has not responded
		case len(settings) > 0 && !tiers.SameWidths(settings[0].tiers):
			errs[i] = cmp.Or(errs[i], widthsError(c.GetName(), settings[0].name))
		default:
			settings = append(settings, clusterSettings{c.GetName(), int(c.GetStatus().GetPrecision()), tiers})
		}
	}
	return describeDifferences(settings)
}

// summarise adds a cluster to the status of the gateway. Writers take the gateway for the cluster that receives
// their values, so it has that identity.
func summarise(res *dmtv1.StatusResponse, c *dmtv1.ClusterStatus) {
	own := c.GetStatus()
	if c.GetWrites() {
		res.ClusterId, res.History, res.LeaderId, res.Term = own.GetClusterId(), own.GetHistory(), own.GetLeaderId(), own.GetTerm()
		res.Precision, res.Tiers, res.Clock, res.ClusterFormat = own.GetPrecision(), own.GetTiers(), own.GetClock(), own.GetClusterFormat()
	}
	res.AppliedIndex, res.CommitIndex = res.AppliedIndex+own.GetAppliedIndex(), res.CommitIndex+own.GetCommitIndex()
	res.Quarantines, res.ContinuingLoss = res.Quarantines+own.GetQuarantines(), sortedSet(append(res.ContinuingLoss, own.GetContinuingLoss()...))
	for _, alarm := range own.GetAlarms() {
		RaiseAlarm(res, alarm, "in cluster "+c.GetName())
	}
}

// RaiseAlarm adds an alarm to a status.
func RaiseAlarm(res *dmtv1.StatusResponse, name, text string) {
	if !slices.Contains(res.Alarms, name) {
		res.Alarms = append(res.Alarms, name)
	}
	res.AlarmDetails = append(res.AlarmDetails, &dmtv1.AlarmDetail{Alarm: name, Text: text})
}
