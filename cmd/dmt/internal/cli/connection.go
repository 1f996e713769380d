package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/api/queryhint"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/window"
)

// Connection holds the flags for connecting to a cluster.
type Connection struct {
	Addrs          []string
	Timeout        time.Duration
	Certificates   Certificates
	Token          Token
	Partial        bool        // value of --partial
	AcceptsGateway bool        // the command is of the kind Changes, but has a use on a gateway
	OnWatchOutage  func(error) // as in client.Options
	WasReached     bool        // a member has responded at any time, so the cluster exists

	// OnPartial is as in client.Options, for a command that has no --partial.
	OnPartial func(missingClusters []string)

	cmd             *cobra.Command
	output          *Output // receives the missing clusters of a partial result
	memberResponded bool    // a member responded to the last WaitForMember
	isGateway       bool    // it was a gateway that responded

	allowsLongResponses bool
}

// Flags declares --addr, --timeout, and the certificate and token flags.
func (c *Connection) Flags(cmd *cobra.Command) {
	c.cmd = cmd
	cmd.Flags().StringSliceVar(&c.Addrs, "addr", []string{"127.0.0.1:7171"}, "comma-separated `host:port` addresses of members")
	DurationVar(cmd.Flags(), &c.Timeout, "timeout", RequestTimeout, "time to wait for the cluster before failing")
	c.Certificates.Flags(cmd)
	cmd.Flags().Lookup("ca").Usage += "; with a token, --cert and --key are not needed"
	c.Token.Flags(cmd)
}

// Open returns a client, which connects on first use. The caller must close it.
func (c *Connection) Open() (*client.Client, error) {
	s, err := c.OpenSender()
	if err != nil {
		return nil, err
	}
	return s.Client, nil
}

// OpenSender returns a client that can fail fast on authorisation errors. The caller must close it.
func (c *Connection) OpenSender() (*Sender, error) {
	if c.Timeout <= 0 {
		return nil, BadFlagf("timeout", "%v is not positive", c.Timeout)
	}
	o, err := c.Options()
	if err != nil {
		return nil, err
	}
	cl, err := NewSender(c.Addrs, o)
	if err != nil {
		return nil, BadFlagf("addr", "%w", err)
	}
	clienthook.Of(cl.Client).IncludeHints()
	return cl, nil
}

// Options returns client options with the command's certificate and token.
func (c *Connection) Options() (client.Options, error) {
	o := client.Options{Logger: Discard, MaxMetrics: -1, OnWatchOutage: c.OnWatchOutage, OnPartial: c.OnPartial}
	o.CloseTimeout = max(c.Timeout, 0)
	if c.Partial {
		o.OnPartial = c.output.addMissingClusters
	}
	var err error
	if o.TLS, err = c.Certificates.TLS(); err != nil {
		return o, err
	}
	err = c.Token.configure(&o)
	return o, err
}

// CloseContext returns the context in which a command delivers its last values. A --timeout that the user has chosen
// is its deadline. The default limits only the time without progress, through the client's options.
func (c *Connection) CloseContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if c.Timeout == RequestTimeout && !c.cmd.Flags().Changed("timeout") {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, c.Timeout)
}

// WithClient opens a client, calls f with a context limited by --timeout, and closes the client.
func (c *Connection) WithClient(ctx context.Context, f func(context.Context, *client.Client) error) error {
	return c.withClient(ctx, f, c.partialOutcome)
}

// Prepare is WithClient for a request that precedes the command's own. A partial result is not an error.
func (c *Connection) Prepare(ctx context.Context, f func(context.Context, *client.Client) error) error {
	return c.withClient(ctx, f, func(err error) error { return err })
}

func (c *Connection) withClient(ctx context.Context, f func(context.Context, *client.Client) error, outcome func(error) error) error {
	cl, err := c.Open()
	if err != nil {
		return err
	}
	ctx, cancel := c.WithTimeout(ctx)
	defer cancel()
	if err = c.WaitForMember(ctx, cl); err == nil {
		err = outcome(c.Diagnose(ctx, cl, f(ctx, cl)))
	}

	err = errors.Join(err, cl.Close(ctx))
	_, hasDeadline := ctx.Deadline()
	wasSpared := !hasDeadline && ctx.Err() == nil
	if c.memberResponded && c.Timeout != NoTimeout && !wasSpared && api.IsPlainTimeout(err) && !IsStall(err) {
		err = timeoutError{err, c.Timeout}
	}
	return c.WithAddresses(err)
}

// timeoutError is the error of a request that took too long, on a member that had just responded.
type timeoutError struct {
	error
	timeout time.Duration
}

func (e timeoutError) Unwrap() error { return e.error }

func (e timeoutError) Error() string {
	return fmt.Sprintf("timed out after %s: %v", window.FormatDuration(e.timeout), e.error)
}

// RequestTimeout is the default of --timeout. It also limits each short request within a long
// operation, such as a progress poll of "dmt verify".
const RequestTimeout = 15 * time.Second

// WaitForMember waits until a member responds. Call it before the first request. On a gateway, it refuses
// a command that would change a cluster.
func (c *Connection) WaitForMember(ctx context.Context, cl *client.Client) error {
	ctx, cancel := context.WithTimeout(ctx, min(c.Timeout, RequestTimeout))
	defer cancel()
	status, err := clienthook.Of(cl).Reach(ctx)
	c.memberResponded = err == nil
	c.isGateway = status.GetGateway() != nil
	if err != nil {
		return err
	}
	c.WasReached = true
	return c.refuseChange(ctx, cl)
}

// WithAddresses extends an "unavailable" error with the addresses that were tried and, if the cluster has
// no leader, the reason. It returns other errors unchanged.
func (c *Connection) WithAddresses(err error) error {
	if ExitCode(err) != ExitUnavailable {
		return err
	}
	err = triedError{fmt.Errorf("%w; tried %s", err, strings.Join(c.Addrs, ", ")), c.WasReached}
	if c.memberResponded && !c.IsGateway() {
		return c.explainIfLeaderless(err)
	}
	return err
}

// triedError is an "unavailable" error that names the addresses.
type triedError struct {
	error
	wasReached bool
}

func (e triedError) Unwrap() error { return e.error }

// leaderlessError is an error caused by the cluster having no leader.
type leaderlessError struct {
	error
	reason string
}

func (e leaderlessError) Unwrap() error { return e.error }

// diagnoseTimeout limits the status request that diagnoses a failed request.
const diagnoseTimeout = 3 * time.Second

// explainIfLeaderless fetches the cluster status. If there is no leader, it wraps err with the reason.
func (c *Connection) explainIfLeaderless(err error) error {
	if errors.As(err, new(ExitError)) {
		return err // the command has already printed the reason
	}
	ctx, cancel := context.WithTimeout(context.Background(), diagnoseTimeout)
	defer cancel()
	cl, openErr := c.Open()
	if openErr != nil {
		return err
	}
	defer func() { _ = cl.Close(ctx) }() // the client has no buffered values to lose
	st, statusErr := cl.Status(ctx)
	if statusErr != nil || st.LeaderID != "" {
		return err
	}
	why := `"dmt status" shows which members are reachable.`
	for _, a := range st.AlarmDetails {
		if a.Alarm == "no_leader" {
			why = a.Text
		}
	}
	return leaderlessError{err, why}
}

// NoTimeout is the default --timeout of commands that read or write a whole database. It is a deadline that
// is never reached, because the client ends a call without any deadline after 30 s without progress.
const NoTimeout = 10 * 365 * 24 * time.Hour

// RemoveDefaultTimeout is for commands that read or write a whole database. They need a StallLimit instead.
func (c *Connection) RemoveDefaultTimeout(cmd *cobra.Command) {
	c.Timeout = NoTimeout
	flag := cmd.Flags().Lookup("timeout")
	flag.DefValue = ""
	flag.Usage = "limit on the total time, even with progress (default: none)"
}

// Diagnose adds hints or similar names to an error that reports missing data.
func (c *Connection) Diagnose(ctx context.Context, cl *client.Client, err error) error {
	if ExitCode(err) != ExitNoData {
		return err
	}
	if f := c.cmd.Flags().Lookup("quarantined"); f == nil || !f.Changed { // listings omit quarantined values
		err = WithHints(ctx, c.cmd.Flags().Args(), err, func(ctx context.Context, sel window.Selector) (queryhint.Hint, bool) {
			return AskForHint(ctx, cl, sel)
		})
	}

	if errors.As(err, new(HintedError)) {
		return err
	}
	return c.suggestMetrics(ctx, cl, err)
}

// suggestMetrics adds similar metric names to an "unknown metric" error.
func (c *Connection) suggestMetrics(ctx context.Context, cl *client.Client, err error) error {
	if !errors.Is(err, client.ErrUnknownMetric) && !errors.As(err, new(NoMatchError)) {
		return err
	}
	args := c.cmd.Flags().Args()
	if c.IsGateway() && strings.Contains(strings.Join(args, " "), api.ClusterLabel) {
		return err // the list would contact the clusters that the query excludes
	}
	names, lerr := clienthook.Of(cl).AvailableNames(ctx)
	if lerr != nil {
		return err // suggestions are optional; keep the original error
	}

	for _, typed := range args {
		name, _, _ := strings.Cut(typed, "{")
		if !slices.Contains(names, name) {
			name, _ = translate.CutSuffix(name)
			err = withSuggestions(err, name, names)
		}
	}
	return err
}
