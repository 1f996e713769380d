// Package failure tells from a metric's labels whether its values are failed requests.
package failure

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// MaxAlternatives bounds the alternatives of a rule, and so the cost of matching a metric. It leaves room to
// extend the default.
const MaxAlternatives = 32

// ErrorTypeLabel is the label that OpenTelemetry sets only on failed requests.
const ErrorTypeLabel = "error_type"

const (
	// httpServerErrors matches a status from 500 to 599, or that class.
	httpServerErrors = `5(\\d\\d|xx|XX)`

	// grpcServerErrors matches the codes that are the server's fault: by number, and by name as in DATA_LOSS or DataLoss.
	grpcServerErrors = `(?i)2|4|1[2-5]|unknown|deadline_?exceeded|unimplemented|internal|unavailable|data_?loss`
)

// defaultConditions defines a failed request. Each condition has its own label, and needs a value of it.
var defaultConditions = []string{
	ErrorTypeLabel + `!=""`,
	`code=~"` + httpServerErrors + `"`,
	`status=~"` + httpServerErrors + `|error"`,
	`status_code=~"` + httpServerErrors + `|STATUS_CODE_ERROR|Error"`, // the names are those of span metrics
	`http_status_code=~"` + httpServerErrors + `"`,
	`http_response_status_code=~"` + httpServerErrors + `"`,
	`http_status=~"` + httpServerErrors + `"`,
	`response_code=~"` + httpServerErrors + `"`, // Istio
	`envoy_response_code=~"` + httpServerErrors + `"`,
	`envoy_response_code_class="5"`,
	`otel_status_code="ERROR"`, // span metrics with the prefix of the semantic conventions

	`grpc_code=~"` + grpcServerErrors + `"`,                // interceptors for Prometheus
	`grpc_status=~"` + grpcServerErrors + `"`,              // gRPC's own metrics
	`grpc_response_status=~"` + grpcServerErrors + `"`,     // Istio
	`rpc_grpc_status_code=~"` + grpcServerErrors + `"`,     // OpenTelemetry's older conventions
	`rpc_response_status_code=~"` + grpcServerErrors + `"`, // and its newer ones
}

// Shorten returns a default condition as people write it, with "5.." for the server errors of HTTP.
func Shorten(condition string) string { return strings.Replace(condition, httpServerErrors, "5..", 1) }

// A Rule selects the metrics whose values are failed requests. The zero Rule is the default: a request has
// failed if it meets any of defaultConditions.
type Rule struct {
	alternatives [][]window.Condition // a metric must meet all conditions of any alternative
}

var defaultAlternatives = sync.OnceValue(func() [][]window.Condition {
	rule, err := Parse(defaultConditions)
	if err != nil {
		panic(err) // the texts are constant
	}
	return rule.alternatives
})

// Parse returns the rule that any of the texts matches, or the default without texts. Each text has the
// conditions of a selector, with or without braces, such as `status=~"5..",method!="HEAD"`. Errors are
// *window.InputErrors with the field "failed".
func Parse(texts []string) (Rule, error) {
	if len(texts) > MaxAlternatives {
		return Rule{}, &window.InputError{
			Field:   "failed",
			Reason:  window.ReasonTooMany,
			Message: fmt.Sprintf("got %d alternatives, and the limit is %d; join some in a regular expression", len(texts), MaxAlternatives),
			Limit:   fmt.Sprint(MaxAlternatives),
		}
	}

	var rule Rule
	for _, text := range texts {
		conditions, err := parseConditions(text)
		if err != nil {
			return Rule{}, window.InField(err, "failed")
		}
		rule.alternatives = append(rule.alternatives, conditions)
	}
	return rule, nil
}

func parseConditions(text string) ([]window.Condition, error) {
	list := strings.TrimSpace(text)
	if strings.HasPrefix(list, "{") && strings.HasSuffix(list, "}") {
		list = strings.TrimSpace(list[1 : len(list)-1])
	}

	// Without a condition, every request would have failed.
	if list == "" || list == "*" {
		return nil, &window.InputError{Reason: window.ReasonEmpty, Message: `name a label and its values, such as status=~"5.."`}
	}

	// The * rules out a final "only", after which a selector has no conditions.
	if !strings.HasSuffix(list, "*") {
		list += ",*"
	}
	selector, err := window.ParseSelector("m{" + list + "}")
	return selector.Conditions(), err
}

// IsDefault reports whether r is the zero Rule.
func (r Rule) IsDefault() bool { return len(r.alternatives) == 0 }

func (r Rule) resolve() [][]window.Condition {
	if r.IsDefault() {
		return defaultAlternatives()
	}
	return r.alternatives
}

// Alternatives returns the canonical text of each alternative, without braces. Parse accepts them.
func (r Rule) Alternatives() []string {
	var texts []string
	for _, conditions := range r.resolve() {
		texts = append(texts, strings.Join(lists.Map(conditions, window.Condition.String), ","))
	}
	return texts
}

// Labels returns the sorted names of the labels that the rule reads.
func (r Rule) Labels() []string {
	var names []string
	for _, conditions := range r.resolve() {
		for _, c := range conditions {
			names = append(names, c.Label())
		}
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// MatchGroup is like Match, for the labels of a result that is grouped by at least r.Labels().
func (r Rule) MatchGroup(labels []window.Label) bool {
	isUnmet := func(c window.Condition) bool {
		i := slices.IndexFunc(labels, func(l window.Label) bool { return l.Name == c.Label() })
		if i < 0 {
			return !c.Match("")
		}
		return !c.Match(labels[i].Value)
	}

	return slices.ContainsFunc(r.resolve(), func(conditions []window.Condition) bool {
		return !slices.ContainsFunc(conditions, isUnmet)
	})
}
