// Package config reads dnsguard's configuration from a YAML file and from flags, checks it
// and fills in the defaults.
//
//	file ──► parseYAML ──┐
//	                     ├──► reader.read ──► complete (defaults) ──► check ──► *Config or Problems
//	flags ──► flagNode ──┘
//
// A key is one field of [Config]. The field's tags give its name, default and allowed values, and
// its comment gives its meaning. The reader, the flags and the tables of
// docs/reference/configuration.md all come from these, so a new key is one new field in config.go.
//
// Invariants:
//   - A *Config from [Load] or [Parse] has passed every check. If anything is wrong, there is
//     no *Config, and [Problems] lists every error.
//   - Parse reads what [Config.String] writes, and returns an equal Config.
//   - The package reads only the configuration file, not the environment or the network. If
//     kubernetes.nodeName or search.domains is empty, the caller supplies the value.
package config
