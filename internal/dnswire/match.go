package dnswire

// IsResponseTo reports whether msg is a response with the ID and question of query (RFC 5452
// section 9.1). It does not read the records. msg may be any bytes; query must be well formed.
//
// An error response may omit the question: some servers send FORMERR or REFUSED as a bare header.
func IsResponseTo(msg, query []byte) bool {
	if len(msg) < HeaderLen || ID(msg) != ID(query) || Flags(msg)&(FlagQR|opcodeMask) != FlagQR {
		return false
	}
	questions, _, _, _ := Counts(msg)
	if questions == 0 || len(msg) == HeaderLen {
		return Rcode(msg) != RcodeNoError && Rcode(msg) != RcodeNXDomain
	}

	nameLen, err := PlainNameLen(query, HeaderLen)
	if err != nil || questions != 1 {
		return false
	}
	end := HeaderLen + nameLen + typeClassLen
	return len(msg) >= end && EqualFold(msg[HeaderLen:end], query[HeaderLen:end])
}
