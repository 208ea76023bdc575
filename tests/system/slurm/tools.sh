# shellcheck shell=bash
#
# Installs what the tests and the benchmark of Slurm's commands need. To be sourced at the top of the repository.

# shellcheck source=tests/system/providers/tools.sh
. tests/system/providers/tools.sh
# shellcheck source=tests/system/python/environment.sh
. tests/system/python/environment.sh

install_missing ip:iproute2 unshare:util-linux nsenter:util-linux strace:strace
export SLURM_TEST_TOOLS=$tools
export PYTHONPATH="$PYTHONPATH:$PWD/tests/system/slurm"

# Unpacked, because an installed Slurm would start services and take the names of the commands.
install_slurm() {
  local root=$tools/slurm packages=(slurmctld slurmd slurmdbd slurm-client munge mariadb-server) package
  [ ! -e "$root/done" ] || return 0
  as_root apt-get update -qq
  mapfile -t -O "${#packages[@]}" packages < <(apt-get -s install --no-install-recommends "${packages[@]}" | awk '$1 == "Inst" && $3 !~ /^\[/ { print $2 }')
  mkdir -p "$root"/{debs,usr/bin,usr/sbin,usr/lib}
  for package in bin sbin lib; do ln -sfn "usr/$package" "$root/$package"; done
  (cd "$root/debs" && apt-get -qq -o APT::Sandbox::User=root download "${packages[@]}")
  for package in "$root"/debs/*.deb; do dpkg-deb --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C "$root"; done
  for package in slurmctld slurmd slurmstepd; do ln -sf "$package-wlm" "$root/usr/sbin/$package"; done
  rm -r "$root/debs" && touch "$root/done"
}

install_clients() {
  (from_conda mpirun slurm-clients python=3.11 pip openmpi=5 mpi4py)
  [ -x "$tools/slurm-clients/bin/snakemake" ] || "$tools/slurm-clients/bin/python" -m pip install --quiet --root-user-action ignore \
    submitit==1.5.4 dask-jobqueue==0.9.0 parsl==2026.11.30 psij-python==0.9.11 torchx==0.7.0 jax==0.10.2 \
    snakemake==9.27.2 snakemake-executor-plugin-slurm==2.8.0
  (from_conda accelerate training --no-pyc pytorch-cpu=2.14 lightning=2.6 accelerate=1.13)
}

install_workflow_clients() {
  local root=$tools/slurm-workflows
  (from_conda Rscript slurm-workflows --no-pyc python=3.11 pip r-base=4.4 r-batchtools=0.9.18)
  [ -x "$root/bin/toil" ] || "$root/bin/python" -m pip install --quiet --root-user-action ignore \
    toil==9.6.0 batchspawner==1.3.0 jupyterhub==6.1.1 jupyter-server==2.21.1
  install_missing java:default-jre-headless mvn:maven
  [ ! -d "$root/nextflow" ] || return 0
  mvn --batch-mode --quiet --file tests/system/slurm/workflows/pom.xml -DoutputDirectory="$root/nextflow.partial" \
    org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies
  mv "$root/nextflow.partial" "$root/nextflow"
}

# Becomes a command in namespaces whose only network is the lab's.
exec_in_lab() { exec_in_namespaces unshare --uts --ipc "$@"; }
