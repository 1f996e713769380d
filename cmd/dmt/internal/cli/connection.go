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
	"github.com/distributed-median-tracker/dmt/window"
)

// Connection is how a command reaches a cluster.
type Connection struct {
	Addrs   []string
	Timeout time.Duration
	Secure  Certificates
	Token   Token
	reached bool            // a member has answered
	args    func() []string // of the command
}

// Flags declares --addr, --timeout and those of certificates and tokens.
func (c *Connection) Flags(cmd *cobra.Command) {
	c.args = cmd.Flags().Args
	cmd.Flags().StringSliceVar(&c.Addrs, "addr", []string{"127.0.0.1:7171"}, "`host:port` of any members, separated by commas")
	DurationVar(cmd.Flags(), &c.Timeout, "timeout", AnswerTimeout, "give up after this time")
	c.Secure.Flags(cmd)
	cmd.Flags().Lookup("ca").Usage += "; with a token it does without the other two"
	c.Token.Flags(cmd)
}

// Open returns a client. It uses the network only when asked for something,
// and must be closed.
func (c *Connection) Open() (*client.Client, error) {
	s, err := c.OpenSender()
	if err != nil {
		return nil, err
	}
	return s.Client, nil
}

// OpenSender is Open for a Sender.
func (c *Connection) OpenSender() (*Sender, error) {
	if c.Timeout <= 0 {
		return nil, Usagef("--timeout: %v is not positive", c.Timeout)
	}
	o, err := c.Options()
	if err != nil {
		return nil, err
	}
	cl, err := NewSender(c.Addrs, o)
	if err != nil {
		return nil, UsageError{Err: fmt.Errorf("--addr: %w", err)}
	}
	return cl, nil
}

// Options returns those of a client that shows the command's certificate and token.
func (c *Connection) Options() (client.Options, error) {
	o := client.Options{Logger: Discard, MaxMetrics: -1}
	var err error
	if o.TLS, err = c.Secure.TLS(); err != nil {
		return o, err
	}
	err = c.Token.show(&o)
	return o, err
}

// Ask calls f with a client that is closed afterwards, and a context that ends with
// --timeout.
func (c *Connection) Ask(ctx context.Context, f func(context.Context, *client.Client) error) error {
	cl, err := c.Open()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	if err = c.Reach(ctx, cl); err == nil {
		err = c.suggestMetrics(ctx, cl, f(ctx, cl))
	}
	return c.Where(errors.Join(err, cl.Close(ctx)))
}

// AnswerTimeout is the default of --timeout, and what a command that works for longer
// gives a member to answer.
const AnswerTimeout = 15 * time.Second

// Reach finds a member that answers, before anything is asked of it.
func (c *Connection) Reach(ctx context.Context, cl *client.Client) error {
	ctx, cancel := context.WithTimeout(ctx, min(c.Timeout, AnswerTimeout))
	defer cancel()
	err := cl.Reach(ctx)
	c.reached = err == nil
	return err
}

// Where completes an error that says that the cluster is unavailable: with the addresses
// that were asked, and the reason why there is no leader if that is the cause.
func (c *Connection) Where(err error) error {
	if ExitCode(err) != ExitUnavailable {
		return err
	}
	err = fmt.Errorf("%w; asked %s", err, strings.Join(c.Addrs, ", "))
	if c.reached {
		return c.explain(err)
	}
	return err
}

// leaderlessError is an error that came about because no member leads.
type leaderlessError struct {
	error
	why string
}

func (e leaderlessError) Unwrap() error { return e.error }

// explainFor bounds the question why nobody answered another one.
const explainFor = 3 * time.Second

// explain asks the members that answer why there is no leader, if there is none.
func (c *Connection) explain(err error) error {
	if errors.As(err, new(Outcome)) {
		return err // the command has shown it
	}
	ctx, cancel := context.WithTimeout(context.Background(), explainFor)
	defer cancel()
	cl, openErr := c.Open()
	if openErr != nil {
		return err
	}
	defer func() { _ = cl.Close(ctx) }() // it has sent nothing
	st, statusErr := cl.Status(ctx)
	if statusErr != nil || st.LeaderID != "" {
		return err
	}
	why := `"dmt status" says which members answer.`
	for _, a := range st.AlarmDetails {
		if a.Alarm == "no_leader" {
			why = a.Text
		}
	}
	return leaderlessError{err, why}
}

// slowTimeout is the default of commands that read or write whole databases.
const slowTimeout = 30 * time.Minute

// Slow makes --timeout long by default, for commands that read or write whole databases.
func (c *Connection) Slow(cmd *cobra.Command) {
	c.Timeout = slowTimeout
	cmd.Flags().Lookup("timeout").DefValue = window.FormatDuration(slowTimeout)
}

// suggestMetrics completes an error about an unknown metric with the metrics that have
// nearly the same name.
func (c *Connection) suggestMetrics(ctx context.Context, cl *client.Client, err error) error {
	if !errors.Is(err, client.ErrUnknownMetric) {
		return err
	}
	infos, lerr := cl.Metrics(ctx, window.Stale)
	if lerr != nil {
		return err // it is true all the same
	}
	var names []string
	for _, i := range infos {
		names = append(names, i.Metric.Name())
	}
	slices.Sort(names)
	names = slices.Compact(names)
	for _, typed := range c.args() {
		name, _, _ := strings.Cut(typed, "{")
		if !slices.Contains(names, name) {
			err = suggest(err, name, names)
		}
	}
	return err
}
