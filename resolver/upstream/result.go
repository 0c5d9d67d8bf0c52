package upstream

// finish releases the exchange's sockets and returns its result.
func (x *exchange) finish() (Response, error) {
	x.closeAttempts()
	switch {
	case x.answered():
		x.creditSuccess()
		return x.answer.result.response, nil
	case x.failure != nil:
		return x.failure.result.response, nil
	case x.err != nil && x.ctx.Err() == nil:
		return Response{}, x.err
	}
	return Response{}, &Error{Reason: reasonOf(x.ctx.Err()), Server: x.attempts[0].path.addr, Err: x.ctx.Err()}
}

// closeAttempts closes the UDP sockets and counts the attempts that failed.
func (x *exchange) closeAttempts() {
	unanswered := Timeout
	if reasonOf(x.ctx.Err()) == Canceled {
		unanswered = Canceled
	}
	redundant := false // sent after the attempt that got the answer
	for _, a := range x.attempts {
		if a.udp != nil {
			_ = a.udp.Close()
		}
		redundant = redundant || a == x.answer
		switch a.result.outcome {
		case pending:
			if !redundant {
				a.path.countFailure(unanswered)
			}
		case networkError, mismatched:
			a.path.countFailure(reasonOf(a.result.err))
		case errorResponse, ednsRejected:
			a.path.countFailure(Rcode)
		case referral:
			a.path.countFailure(Referral)
		}
	}
}

// creditSuccess refills the budgets that paid for the answer.
func (x *exchange) creditSuccess() {
	if x.answer.spent != [numKinds]int{} {
		x.f.rescued.Add(1)
	}
	for k, paid := range x.answer.spent {
		if paid > 0 {
			x.client.budget[k].add(successTokens)
		}
	}
}
