package config

const useAPIServer = "use kubernetes.source api, with kubernetes.kubeconfig outside a pod"

// removedKey returns what to do instead if the key at path no longer exists, and otherwise "".
func removedKey(path string) (advice string) {
	switch path {
	case "kubernetes.file":
		return useAPIServer
	case "guard.services":
		return "delete it; the guard covers kubernetes.dnsService"
	}
	return ""
}

// removedValue is like removedKey, for a value that is no longer allowed.
func removedValue(path, value string) (advice string) {
	if path == "kubernetes.source" && value == "file" {
		return useAPIServer
	}
	return ""
}
