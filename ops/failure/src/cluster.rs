//! Gives the errors of PD, its etcd and the stores their codes.

use pitr_cluster::etcd::EtcdError;
use pitr_cluster::kv::KvError;
use pitr_cluster::pd::PdError;
use pitr_cluster::stores::StoreError;
use pitr_cluster::tasks::TaskError;
use pitr_cluster::tls::TlsError;
use pitr_format::Class;

use crate::{Code, Failure};

impl From<KvError> for Failure {
    fn from(error: KvError) -> Self {
        let code = match &error {
            KvError::Locked { .. } => Code::KeyLocked,
            KvError::OtherApi { .. } => Code::OtherApi,
            KvError::Pd(error) | KvError::Store(StoreError::Pd(error)) => {
                return error.clone().into();
            }
            other => code_of_cluster(other.class()),
        };
        Failure::from_error(code, &error)
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        let failure = Failure::from_error(Code::BadCertificates, &error);
        match error {
            TlsError::NotForServer { .. } => failure.action(
                "use a certificate that is valid for both servers and clients on this host, such as that of its TiKV",
            ),
            _ => failure,
        }
    }
}

impl From<PdError> for Failure {
    fn from(error: PdError) -> Self {
        let code = match &error {
            PdError::Address(_) => Code::BadAddress,
            PdError::WrongCluster { .. } => Code::WrongCluster,
            PdError::Rejected { .. } | PdError::Unsupported { .. } => Code::ClusterRefused,
            PdError::NoStores { .. } => Code::NoStoresYet,
            PdError::NoSpace { .. } => Code::PdFull,
            other => code_of_cluster(other.class()),
        };
        Failure::from_error(code, &error)
    }
}

impl From<EtcdError> for Failure {
    fn from(error: EtcdError) -> Self {
        let code = match &error {
            EtcdError::Address(_) => Code::BadAddress,
            EtcdError::NoSpace { .. } => Code::PdFull,
            other => code_of_cluster(other.class()),
        };
        Failure::from_error(code, &error)
    }
}

impl From<TaskError> for Failure {
    fn from(error: TaskError) -> Self {
        let code = match &error {
            TaskError::Exists { .. } => Code::TaskExists,
            TaskError::Imported => Code::ImportRunning,
            TaskError::NotFound { .. } => Code::TaskNotFound,
            TaskError::BadName { .. } => Code::BadTaskName,
            TaskError::Damaged { .. } => Code::RegistryDamaged,
            TaskError::Contended { .. } => Code::RegistryContended,
            TaskError::Etcd(error) => return error.clone().into(),
        };
        Failure::from_error(code, &error)
    }
}

/// The code of a call to PD, its etcd or a store that failed in no special way.
pub fn code_of_cluster(class: Class) -> Code {
    match class {
        Class::Retry | Class::Refresh => Code::ClusterUnreachable,
        Class::Permanent => Code::ClusterRefused,
    }
}
