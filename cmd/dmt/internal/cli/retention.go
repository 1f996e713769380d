package cli

import (
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/retention"
)

// RetentionRuleCommand returns the command that sets or removes a rule.
func RetentionRuleCommand(rule retention.Rule) string {
	if rule.MaxAgeSeconds == 0 {
		return shell.Join("dmt", "retention", "unlimit", rule.Pattern)
	}
	return shell.Join("dmt", "retention", "limit", rule.Pattern, retention.FormatAge(rule.MaxAgeSeconds))
}
