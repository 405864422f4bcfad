# Jobs of .ci/run: first `parallel`, then `sequential`. To run a single one: make -f .ci/jobs.mk ci/lint
include Makefile

# System tests that run with compiled modules do not run without them, too.
UNCOMPILED := $(filter-out $(patsubst compiled-%,system-%,$(COMPILED_JOBS)) $(LATE_JOBS),$(SYSTEM_JOBS))
ALL := lint types test docs simulation $(UNCOMPILED) compiled $(COMPILED_JOBS)
# Start the longest jobs first, so that none of them runs alone at the end.
LONG := compiled $(addprefix system-test_,manual replace) test compiled-units compiled-test_bodies \
  $(addprefix system-test_,daemon every_command rolling cluster) types

.PHONY: parallel sequential
parallel: $(addprefix ci/,$(LONG) $(filter-out $(LONG),$(ALL)))
sequential: $(addprefix ci/,$(SYSTEM_ALONE))

# Jobs run in separate makes, so prerequisites that they share must be built by .ci/run or declared here.
$(addprefix ci/,$(COMPILED_JOBS)): ci/compiled

# The other simulations take minutes.
ci/simulation: SIMULATIONS := tests.simulation.test_rebalance.TenNodesTests.test_new_node_gets_its_share_with_seed_0 \
  $(addprefix tests.simulation.test_rebalance.TenNodesTests.test_new_node_gets_its_share_with_seed_,1 2) \
  tests.simulation.test_years tests.simulation.test_server_years

# Each job runs its own make, without the flags of this one, so that it does not take part in this job server.
ci/%:
	@MAKEFLAGS= $(BIN)/python -m dev.job $* \
	  make --no-print-directory NO_SKIPS=1 JOB= SIMULATIONS="$(SIMULATIONS)" $*
