# Count and time pods' queries without answering any, and without installing a rule.
config:
  listen: []
  intercept: {mode: observe}
