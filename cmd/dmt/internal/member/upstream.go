package member

import (
	"log/slog"
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
)

const upstreamFlag = "prometheus-upstream"

// UpstreamFlags configure the upstream Prometheus, to which a member forwards parts of PromQL
// queries.
type UpstreamFlags struct{ Config upstream.Config }

// Flags declares --prometheus-upstream and all --prometheus-upstream-* flags.
func (u *UpstreamFlags) Flags(cmd *cobra.Command) {
	cmd.Flags().Var((*urlValue)(&u.Config.URL), upstreamFlag,
		"`URL` of a Prometheus for the parts of PromQL queries that dmt cannot evaluate, like http://prometheus:9090")
	u.AccessFlags(cmd)
}

// AccessFlags declares only the --prometheus-upstream-* flags.
func (u *UpstreamFlags) AccessFlags(cmd *cobra.Command) {
	f, c := cmd.Flags(), &u.Config
	file := func(p *string, suffix, usage string) {
		f.StringVar(p, upstreamFlag+suffix, "", usage)
		cli.Must(cmd.MarkFlagFilename(upstreamFlag + suffix))
	}
	file(&c.TokenFile, "-token-file", "`file` with a bearer token for the upstream; reloaded when it changes")
	f.StringVar(&c.User, upstreamFlag+"-user", "", "user `name` for basic auth at the upstream")
	file(&c.PasswordFile, "-password-file", "`file` with the basic auth password for the upstream; reloaded when it changes")
	file(&c.CAFile, "-ca", "`file` with the CA of the upstream's certificate (default: the CAs of the system)")
	file(&c.CertFile, "-cert", "`file` with a client certificate for the upstream; reloaded when it changes")
	file(&c.KeyFile, "-key", "`file` with the private key of the upstream client certificate")
	f.Var((*headersValue)(&c.Headers), upstreamFlag+"-header", "comma-separated `headers` for every request to the upstream, like \"X-Scope-OrgID: team-a\"")
	cli.DurationVar(f, &c.Timeout, upstreamFlag+"-timeout", upstream.DefaultTimeout, "timeout for each request to the upstream")
}

// Check validates the flags without reading any file.
func (u *UpstreamFlags) Check() error {
	if u.Config.Timeout <= 0 {
		return cli.BadFlagf(upstreamFlag+"-timeout", "%v is not positive", u.Config.Timeout)
	}
	if err := u.Config.Check(); err != nil {
		return cli.UsageError{Err: err}
	}
	return nil
}

// CheckFileModes rejects a token or password file that all users may write, and warns of
// one that they may read.
func (u *UpstreamFlags) CheckFileModes(log *slog.Logger) error {
	for suffix, path := range map[string]string{"-token-file": u.Config.TokenFile, "-password-file": u.Config.PasswordFile} {
		if path == "" {
			continue
		}
		if err := tokens.CheckMode(path); err != nil {
			return cli.BadFlagf(upstreamFlag+suffix, "%v", err)
		}
		if tokens.WorldReadable(path) {
			log.Warn("credentials of the upstream Prometheus are readable by all users", "file", path)
		}
	}
	return nil
}

// urlValue and headersValue are flag values that hide their secrets when printed. Their Set methods
// never fail, because pflag's error message would quote the value, secrets included.
type (
	urlValue     string
	headersValue []string
)

func (v *urlValue) Type() string   { return "string" }
func (v *urlValue) String() string { return upstream.RedactURL(string(*v)) }

func (v *urlValue) Set(text string) error {
	*v = urlValue(strings.TrimSpace(text))
	return nil
}

func (v *headersValue) Type() string { return "headers" }

func (v *headersValue) String() string {
	var lines []string
	for _, line := range *v {
		lines = append(lines, upstream.RedactHeader(line))
	}
	return strings.Join(lines, ",")
}

func (v *headersValue) Set(text string) error {
	for line := range strings.SplitSeq(text, ",") {
		if line = strings.TrimSpace(line); line != "" {
			*v = append(*v, line)
		}
	}
	return nil
}
