package cli

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/internal/base/certs"
)

// Certificates holds the paths of a command's TLS certificate, key and CA.
type Certificates struct {
	Files      certs.Files
	ServerOnly bool // the certificate is a gateway's, which need not identify a client
	ForService bool // the command runs as a service, which is restarted after a failure but not after a usage error
}

// Flags declares --cert, --key and --ca.
func (c *Certificates) Flags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&c.Files.Cert, "cert", "", "TLS certificate `file`; reloaded when it changes")
	f.StringVar(&c.Files.Key, "key", "", "private key `file` for --cert")
	f.StringVar(&c.Files.CA, "ca", "", "CA certificate `file` of the cluster")
	for _, name := range []string{"cert", "key", "ca"} {
		Must(cmd.MarkFlagFilename(name))
	}
}

// Open loads the certificate files. It returns nil, meaning no TLS, if none of the flags is set.
func (c *Certificates) Open() (*certs.Identity, error) {
	if !c.Files.Given() {
		return nil, nil
	}
	open := certs.Open
	if c.ServerOnly {
		open = certs.OpenServer
	}
	p, err := open(c.Files)
	if c.ForService && isNotYetValid(err) {
		// The settings may be right: a machine can boot with a clock that is behind.
		return nil, Failuref("--cert, --key, --ca: %w; check this machine's clock", err)
	}
	if err != nil {
		return nil, UsageError{Err: fmt.Errorf("--cert, --key, --ca: %w", err)}
	}
	return p, nil
}

// isNotYetValid reports whether err rejects a certificate, or one of its issuers, whose validity has not begun.
func isNotYetValid(err error) bool {
	// The reason Expired covers both ends. Compare with NotAfter, because the clock may have been corrected meanwhile.
	invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
	return ok && invalid.Reason == x509.Expired && time.Now().Before(invalid.Cert.NotAfter)
}

// TLS returns the client TLS configuration, or nil if no certificates are set.
func (c *Certificates) TLS() (*tls.Config, error) {
	p, err := c.Open()
	if p == nil || err != nil {
		return nil, err
	}
	return p.Client(), nil
}
