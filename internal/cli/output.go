package cli

import (
	"encoding/json"
	"errors"
	"io"

	"github.com/spf13/cobra"
)

// Format is the value of --output.
type Format string

// The formats.
const (
	Text Format = "text"
	JSON Format = "json"
)

// OutputFlag defines --output.
func OutputFlag(cmd *cobra.Command) *Format {
	f := new(Text)
	cmd.Flags().VarP(f, "output", "o", "output format: text or json")
	formats := cobra.FixedCompletions([]string{string(Text), string(JSON)}, cobra.ShellCompDirectiveNoFileComp)
	_ = cmd.RegisterFlagCompletionFunc("output", formats) // fails only for an undefined flag
	return f
}

// String implements pflag.Value.
func (f *Format) String() string { return string(*f) }

// Type implements pflag.Value.
func (*Format) Type() string { return "format" }

// Set implements pflag.Value.
func (f *Format) Set(s string) error {
	format := Format(s)
	if format != Text && format != JSON {
		return errors.New("must be text or json")
	}
	*f = format
	return nil
}

// Print writes v as JSON, or calls text.
func (f *Format) Print(cmd *cobra.Command, v any, text func(io.Writer)) error {
	if *f == Text {
		text(cmd.OutOrStdout())
		return nil
	}
	e := json.NewEncoder(cmd.OutOrStdout())
	e.SetIndent("", "  ")
	return e.Encode(v)
}
