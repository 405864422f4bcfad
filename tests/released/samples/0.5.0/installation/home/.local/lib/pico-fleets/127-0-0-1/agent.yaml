# The limits and settings of this agent. Changes of targets apply at once, and others after 'pico service restart'.
# Pasting the line again leaves this file as it is.
targets:
- 127.0.0.1:4001
update_key: []
inspect:
  bind_addr: none
