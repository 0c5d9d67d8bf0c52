/* DNS over TCP. */
#pragma once

#include "access.h"

/* tcp_from_pod returns the verdict for a segment to port 53 of an intercepted address. */
static __always_inline int tcp_from_pod(struct __sk_buff *skb, struct packet *p, struct control *c, struct client *client)
{
	return NEXT;
}
