package cli

import "github.com/spf13/cobra"

// RequestFlags combines the connection and output flags of a command that sends a request and prints the
// response.
type RequestFlags struct {
	Connection
	Output
}

// Flags declares the connection and output flags.
func (a *RequestFlags) Flags(cmd *cobra.Command) {
	a.Connection.Flags(cmd)
	a.Output.Flags(cmd)
}
