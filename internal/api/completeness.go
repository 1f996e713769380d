package api

import (
	"fmt"
	"math"
	"strconv"

	"google.golang.org/protobuf/types/known/structpb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

func completenessToProto(c *window.Completeness) *dmtv1.Completeness {
	if c == nil {
		return nil
	}
	m := &dmtv1.Completeness{
		Reported:               int32(min(c.Reported, math.MaxInt32)),
		Expected:               int32(min(c.Expected, math.MaxInt32)),
		Missing:                int32(min(c.Missing, math.MaxInt32)),
		MissingNodes:           missingNodesToProto(c.MissingNodes),
		MissingValuesEstimated: structpb.NewNullValue(),
		MedianLower:            structpb.NewNullValue(),
		MedianUpper:            structpb.NewNullValue(),
		NodesUpperBound:        trueOrNil(c.NodesUpperBound),
	}
	m.ExpectedFrom, m.ExpectedTo = SpanToProto(c.Before)
	if c.Replaced > 0 {
		m.Replaced = &dmtv1.ReplacedNodes{Count: int32(min(c.Replaced, math.MaxInt32)), NotReplaced: missingNodesToProto(c.NotReplaced)}
	}
	if !c.Unknown {
		m.MissingValuesEstimated = structpb.NewStringValue(strconv.FormatUint(c.Estimated, 10))
	}
	if c.Bounded {
		m.MedianLower, m.MedianUpper = numberToProto(c.Lower), numberToProto(c.Upper)
		m.OpenBelow, m.OpenAbove = trueOrNil(c.OpenBelow), trueOrNil(c.OpenAbove)
	}
	return m
}

func completenessFromProto(m *dmtv1.Completeness) (*window.Completeness, error) {
	if m == nil {
		return nil, nil
	}
	c := &window.Completeness{Reported: int(m.GetReported()), Expected: int(m.GetExpected()), Missing: int(m.GetMissing())}
	c.NodesUpperBound = m.GetNodesUpperBound()
	var err error
	if c.Before, err = SpanFromProto(m.GetExpectedFrom(), m.GetExpectedTo()); err != nil {
		return nil, prefixField("expected_", err)
	}
	if c.MissingNodes, err = missingNodesFromProto("missing_nodes", m.GetMissingNodes()); err != nil {
		return nil, err
	}
	c.Replaced = int(m.GetReplaced().GetCount())
	if c.NotReplaced, err = missingNodesFromProto("replaced.not_replaced", m.GetReplaced().GetNotReplaced()); err != nil {
		return nil, err
	}
	if c.Unknown = isNull(m.GetMissingValuesEstimated()); !c.Unknown {
		if c.Estimated, err = strconv.ParseUint(m.GetMissingValuesEstimated().GetStringValue(), 10, 64); err != nil {
			return nil, &window.InputError{Field: "missing_values_estimated", Reason: ReasonRange, Message: "must be null or a count in a string"}
		}
	}
	if isNull(m.GetMedianLower()) && isNull(m.GetMedianUpper()) {
		return c, nil
	}
	c.Bounded, c.OpenBelow, c.OpenAbove = true, m.GetOpenBelow(), m.GetOpenAbove()
	if c.Lower, err = intervalEndFromProto("median_lower", m.GetMedianLower(), c.OpenBelow, -1); err != nil {
		return nil, err
	}
	c.Upper, err = intervalEndFromProto("median_upper", m.GetMedianUpper(), c.OpenAbove, 1)
	return c, err
}

func missingNodesToProto(nodes []window.MissingNode) []*dmtv1.MissingNode {
	list := make([]*dmtv1.MissingNode, len(nodes))
	for i, n := range nodes {
		list[i] = &dmtv1.MissingNode{Node: n.Node, LastSeen: TimeToProto(n.LastSeen)}
	}
	return list
}

func missingNodesFromProto(field string, list []*dmtv1.MissingNode) (nodes []window.MissingNode, _ error) {
	for i, n := range list {
		if err := n.GetLastSeen().CheckValid(); err != nil {
			return nil, &window.InputError{Field: fmt.Sprintf("%s[%d].last_seen", field, i), Reason: ReasonBadTime, Message: err.Error()}
		}
		nodes = append(nodes, window.MissingNode{Node: n.GetNode(), LastSeen: n.GetLastSeen().GetSeconds()})
	}
	return nodes, nil
}
