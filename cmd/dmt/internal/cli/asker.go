package cli

import "github.com/spf13/cobra"

// Asker combines the connection and output flags of a command that sends a request and prints the
// response.
type Asker struct {
	Connection
	Output
}

// Flags declares the connection and output flags.
func (a *Asker) Flags(cmd *cobra.Command) {
	a.Connection.Flags(cmd)
	a.Output.Flags(cmd)
}
