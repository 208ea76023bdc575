//! The options of `sbatch`, `srun` and `salloc`, and the `#SBATCH` lines of a script.

use slotkeeper_base::terminal::printable;

use super::super::getopt::{Grammar, ParsedOptions, unsupported};
use super::super::step::request;
use super::super::{refused, say};
use crate::failure::Failure;

const OF_A_JOB: &str = "job-name,J= partition,p= time,t= nodes,N= ntasks,n= ntasks-per-node/tasks-per-node= \
    cpus-per-task,c= cpus-per-gpu= mincpus= mem= mem-per-cpu= mem-per-gpu= gres= gpus,G= gpus-per-node= \
    gpus-per-task= exclusive? overcommit,O constraint,C= nodelist,w= exclude,x= dependency,d= hold,H nice? \
    priority= begin,b= signal= chdir/workdir,D= comment= wckey= quiet,Q verbose,v clusters/cluster,M= \
    kill-on-invalid-dep= no-kill,k? propagate? get-user-env? mail-type= mail-user=";
const OF_FILES: &str = "output,o= error,e= input,i= open-mode= export=";
const OF_THE_LAYOUT: &str = "ntasks-per-gpu= gpu-bind= sockets-per-node= cores-per-socket= threads-per-core= \
    spread-job use-min-nodes";
const IGNORED: &str = "account,A= qos,q= cpu-bind/cpu_bind= mem-bind= gpu-freq= \
    cpu-freq= gres-flags= hint= ntasks-per-core= ntasks-per-socket= oversubscribe/share,s time-min= tmp= \
    prefer= switches= contiguous network= profile= acctg-freq= wait-all-nodes=";
const REFUSED: &str = "deadline= licenses,L= reservation= gpus-per-socket= extra-node-info,B= nodefile,F= \
    bb= container= uid= gid= x11? reboot test-only core-spec,S= thread-spec= mcs-label= power= delay-boot= \
    bbf= cluster-constraint=";

pub(in crate::slurm) const SBATCH: Grammar = Grammar {
    supported: &[
        OF_A_JOB,
        OF_THE_LAYOUT,
        OF_FILES,
        "array,a= wrap= parsable wait,W requeue no-requeue ignore-pbs distribution,m=",
    ],
    ignored: &[IGNORED],
    refused: &[REFUSED, "export-file= batch="],
    ends_at_command: true,
};

pub(in crate::slurm) const SALLOC: Grammar = Grammar {
    supported: &[OF_A_JOB, OF_THE_LAYOUT, "immediate,I? distribution,m="],
    ignored: &[IGNORED, "bell no-bell"],
    refused: &[REFUSED, "no-shell kill-command,K?"],
    ends_at_command: true,
};

pub(in crate::slurm) const SRUN: Grammar = Grammar {
    supported: &[
        OF_A_JOB,
        OF_THE_LAYOUT,
        OF_FILES,
        "jobid= label,l unbuffered,u kill-on-bad-exit,K? wait,W= pty exact overlap external-launcher mpi= \
         distribution,m= relative,r= immediate,I? preserve-env,E whole",
    ],
    ignored: &[IGNORED, "disable-status,X quit-on-interrupt slurmd-debug= msg-timeout= threads,T="],
    refused: &[
        REFUSED,
        "multi-prog het-group= bcast? prolog= epilog= task-prolog= task-epilog= resv-ports? compress? no-allocate,Z",
    ],
    ends_at_command: true,
};

/// The options that variables such as `SBATCH_PARTITION` set.
pub(super) const VARIABLES: &str = "job-name partition TIMELIMIT=time MEM_PER_NODE=mem mem-per-cpu gres gpus \
    gpus-per-node gpus-per-task constraint exclusive signal account qos reservation gpu-bind mem-per-gpu \
    cpus-per-gpu threads-per-core distribution overcommit clusters no-kill spread-job use-min-nodes \
    gpus-per-socket container core-spec thread-spec";
pub(super) const SBATCH_VARIABLES: &str =
    "ARRAY_INX=array output error input open-mode export requeue no-requeue wait get-user-env ignore-pbs";

/// Checks a script, and reads its directives. They end at its first command.
pub(in crate::slurm) fn directives(
    script: &[u8],
    command_line: &ParsedOptions,
) -> Result<ParsedOptions, Failure> {
    let text = String::from_utf8_lossy(script);
    if text.trim().is_empty() {
        return Err(refused("the batch script is empty"));
    }
    if !text.starts_with("#!") {
        return Err(refused(
            "the first line of a batch script must be `#!` and an interpreter, such as #!/bin/bash",
        ));
    }
    if text.contains("\r\n") || text.lines().take(1).any(|line| line.contains('\r')) {
        return Err(refused(
            "the batch script has DOS or Mac line breaks (\\r); `dos2unix` or `mac2unix` replaces them",
        ));
    }
    let header = text.lines().take_while(|line| line.trim().is_empty() || line.trim_start().starts_with('#'));
    let mut words = Vec::new();
    let mut has_foreign = false;
    for line in header {
        has_foreign |= line.starts_with("#PBS") || line.starts_with("#BSUB");
        if let Some(options) = line.strip_prefix("#SBATCH") {
            let unmatched = || refused(format!("a quote is not closed in `{}`", printable(line)));
            words.extend(words_of(options).ok_or_else(unmatched)?);
        }
    }
    let given = SBATCH.parse(&words)?;
    if has_foreign && !given.has("ignore-pbs") && !command_line.has("ignore-pbs") {
        if words.is_empty() {
            return Err(unsupported("#PBS and #BSUB lines; write #SBATCH lines, or give --ignore-pbs"));
        }
        say("warning: Slotkeeper ignores #PBS and #BSUB lines");
    }
    match given.words.first() {
        Some(word) if word == "hetjob" || word == "packjob" => {
            Err(unsupported("heterogeneous jobs (hetjob)"))
        }
        Some(word) => Err(refused(format!("invalid directive in the batch script: {}", printable(word)))),
        None => Ok(given),
    }
}

/// The steps of a script that Slotkeeper could not run, as far as their lines show it.
pub(super) fn unsupported_steps(script: &[u8]) -> Vec<Failure> {
    let text = String::from_utf8_lossy(script).replace("\\\n", " ");
    let commands = text.lines().filter(|line| line.contains("srun")).filter_map(words_of);
    let mut failures = Vec::new();
    for words in commands {
        for arguments in words.split(|word| word.rsplit(['/', ';', '(', '`']).next() == Some("srun")).skip(1)
        {
            let checked = SRUN
                .parse(arguments)
                .and_then(|given| request::check(&given, given.count("ntasks").ok().flatten()));
            failures.extend(checked.err().filter(Failure::is_unsupported));
        }
    }
    failures.dedup();
    failures
}

/// Splits as a shell does, without expansions. `None` if a quote is not closed.
fn words_of(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match (letter, quote) {
            ('\\', _) => word.get_or_insert_default().extend(letters.next()),
            ('"' | '\'', None) => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            _ if Some(letter) == quote => quote = None,
            ('#', None) => break,
            (_, None) if letter.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(script: &str) -> Result<ParsedOptions, Failure> {
        directives(script.as_bytes(), &ParsedOptions::default())
    }

    #[test]
    fn directives_have_quotes_and_comments_and_end_at_the_first_command() {
        let script = "#!/bin/sh\n\n# a\n#SBATCH -J 'a #b' -c2 # it's two\n##SBATCH -c 3\n #SBATCH -c 4\n\
                      #SBATCH\t--comment=\"x y\"\necho\n#SBATCH -c 5\n";
        let given = read(script).unwrap();
        assert_eq!(
            ["job-name", "cpus-per-task", "comment"].map(|name| given.get(name).unwrap()),
            ["a #b", "2", "x y"]
        );
    }

    #[test]
    fn a_script_that_would_run_with_other_options_is_refused() {
        for (script, said) in [
            ("", "empty"),
            ("echo", "first line"),
            ("#!/bin/sh\r\n", "DOS"),
            (
                "#!/bin/sh\n#SBATCH -J Big simulation\n#SBATCH -c 2",
                "invalid directive in the batch script: simulation",
            ),
            ("#!/bin/sh\n#SBATCH -J \"a", "quote"),
            ("#!/bin/sh\n#SBATCH hetjob", "hetjob"),
            ("#!/bin/sh\n#PBS -l nodes=2", "#PBS"),
        ] {
            assert!(read(script).unwrap_err().message.contains(said), "{script}");
        }
    }
}
