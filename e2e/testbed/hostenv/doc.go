// Package hostenv keeps a test's result independent of the host. It removes or replaces what a test
// would inherit, and skips a test that needs something the host lacks.
//
// No probe runs dnsguard's code, because a bug would then turn into a skip. Unlike package testenv,
// this package needs neither Linux nor root, so any unit test can use it.
package hostenv
