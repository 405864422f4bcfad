# Installs or upgrades the standalone program of Pico on Windows:
#
#   powershell -ExecutionPolicy Bypass -File install.ps1 https://downloads.example.com/pico
#
# The address is that of a directory with the archives and SHA256SUMS of a release. An administrator installs into
# Program Files, which a service needs. Other users install into their own folder.
#
# The install command adds an invitation, the checksum of release.json, and the arguments for curl and for
# the agent. The script then creates or repairs the installation for that fleet, in Program Files\pico-fleets, and starts
# its service.
param(
    [string]$Address, [string]$Directory, [switch]$KeepPath,
    [string]$Invitation, [string]$Checksum, [string[]]$Curl, [string[]]$Agent
)

$ErrorActionPreference = 'Stop'
$ProgressPreference = 'SilentlyContinue'
$archive = 'pico-windows-amd64.zip'

function Test-Administrator {
    $user = [Security.Principal.WindowsPrincipal][Security.Principal.WindowsIdentity]::GetCurrent()
    $user.IsInRole([Security.Principal.WindowsBuiltInRole]::Administrator)
}

function Save-Download($Name) {
    $response = Invoke-WebRequest "$($Address.TrimEnd('/'))/$Name" -UseBasicParsing -OutFile (Join-Path $scratch $Name) -PassThru
    # PowerShell 7 refuses redirects to plain HTTP by itself, but PowerShell 5 follows them.
    if ($response.BaseResponse.ResponseUri.Scheme -eq 'http') { throw "$Name was redirected to plain HTTP" }
}

# In a remote session, PowerShell 5.1 would otherwise stop at a program's first line on standard error.
function Invoke-Program([scriptblock]$Call) {
    $ErrorActionPreference = 'Continue'
    $global:LASTEXITCODE = 1
    & $Call
}

# Unlike PowerShell, curl can resume a download, and can trust a CA without installing it.
function Save-FromNode($Name) {
    foreach ($attempt in 1..5) {
        Invoke-Program { curl.exe @Curl --speed-time 120 --continue-at - --output (Join-Path $scratch $Name) "$Address/$Name" }
        if ($LASTEXITCODE -eq 0) { return }
    }
    throw "cannot download $Address/$Name, so nothing was changed; run the command again"
}

function Get-Checksum($Path) { (Get-FileHash -LiteralPath $Path -Algorithm SHA256).Hash }

# Windows refuses to rename or delete a folder while a virus scanner has one of its new files open.
function Invoke-Patiently([scriptblock]$Step) {
    foreach ($attempt in 1..60) {
        try { return & $Step } catch { if ($attempt -eq 60) { throw } }
        Start-Sleep -Seconds 1
    }
}

# Replaces the files of an installed version that are missing or damaged. The other files may be in use.
function Repair-Runtime($Good, $Installed) {
    foreach ($file in @(Get-ChildItem -LiteralPath $Good -Recurse -File)) {
        $target = $Installed + $file.FullName.Substring($Good.Length)
        if (-not (Test-Path -LiteralPath $target) -or (Get-Checksum $target) -ne (Get-Checksum $file.FullName)) {
            $null = [IO.Directory]::CreateDirectory([IO.Path]::GetDirectoryName($target))
            [IO.File]::Copy($file.FullName, $target, $true)
        }
    }
}

if ($Invitation) {
    if (-not $Directory -and -not (Test-Administrator)) { throw 'paste the command into a PowerShell that runs as administrator' }
} elseif ($Address -notmatch '^https://.') {
    throw "give the HTTPS address of the release's directory, as in: install.ps1 https://example.com/pico"
}
if (-not $Directory) {
    $parent = if (Test-Administrator) { $env:ProgramW6432 } else { Join-Path $env:LOCALAPPDATA 'Programs' }
    $Directory = Join-Path $parent $(if ($Invitation) { 'pico-fleets' } else { 'Pico' })
}
$Directory = (New-Item -ItemType Directory -Force $Directory).FullName
$scratch = (New-Item -ItemType Directory (Join-Path $Directory "download-$([guid]::NewGuid())")).FullName
try {
    [Net.ServicePointManager]::SecurityProtocol = [Net.ServicePointManager]::SecurityProtocol -bor 'Tls12'
    if ($Invitation) {
        Save-FromNode 'release.json'
        Save-FromNode $archive
        $manifest = Join-Path $scratch 'release.json'
        if ((Get-Checksum $manifest) -ne $Checksum -or
            (Get-Checksum (Join-Path $scratch $archive)) -ne (Get-Content -LiteralPath $manifest -Raw | ConvertFrom-Json).files.$archive.sha256) {
            throw 'the download has the wrong checksum, so nothing was changed; ask for a new install command'
        }
    } else {
        Save-Download 'SHA256SUMS'
        Save-Download $archive
        if ((Get-Content -LiteralPath (Join-Path $scratch 'SHA256SUMS')) -notcontains "$(Get-Checksum (Join-Path $scratch $archive))  $archive") {
            throw "$archive does not have the checksum in SHA256SUMS, so nothing was changed; try again"
        }
    }
    Add-Type -AssemblyName System.IO.Compression.FileSystem
    [IO.Compression.ZipFile]::ExtractToDirectory((Join-Path $scratch $archive), $scratch)

    if ($Invitation) {
        $Directory = Invoke-Program { $Invitation | & (Join-Path $scratch 'pico/pico.exe') service prepare @Agent }
        if ($LASTEXITCODE -ne 0) { throw 'nothing was installed; correct the problem above, and run the command again' }
    }

    $runtime = Get-ChildItem -LiteralPath (Join-Path $scratch 'pico') -Filter 'runtime-*'
    $installed = Join-Path $Directory $runtime.Name
    if (Test-Path -LiteralPath $installed) { Repair-Runtime $runtime.FullName $installed }
    # Unlike Move-Item, this never falls back to moving a part of the files.
    else { Invoke-Patiently { [IO.Directory]::Move($runtime.FullName, $installed) } }
    # A running program cannot be replaced, but it can be renamed.
    $program = Join-Path $Directory 'pico.exe'
    if (Test-Path -LiteralPath $program) { Invoke-Patiently { Rename-Item -LiteralPath $program "former-$([guid]::NewGuid()).exe" } }
    Invoke-Patiently { Move-Item -LiteralPath (Join-Path $scratch 'pico/pico.exe') $program }
} finally {
    Invoke-Patiently { Remove-Item -LiteralPath $scratch -Recurse -Force }
}

# A program keeps the files of the version with which it started. Windows refuses to delete a program while it runs.
Get-ChildItem -LiteralPath $Directory -Filter 'former-*.exe' | Remove-Item -ErrorAction SilentlyContinue
foreach ($old in Get-ChildItem -LiteralPath $Directory -Filter 'runtime-*' | Where-Object Name -ne $runtime.Name) {
    $python = Join-Path $old.FullName 'python.exe'
    Remove-Item -LiteralPath $python -ErrorAction SilentlyContinue
    if (-not (Test-Path -LiteralPath $python)) { $old | Remove-Item -Recurse -Force }
}

if ($Invitation) {
    # The program's last line says whether the agent is connected, and $LASTEXITCODE says the same to scripts.
    Invoke-Program { & $program service activate $Directory }
    return
}

if (-not $KeepPath) {
    # Going through the registry keeps variables such as %SystemRoot% in the other entries.
    $scope = if (Test-Administrator) { 'Machine' } else { 'User' }
    $key = if ($scope -eq 'User') { 'HKCU:\Environment' } else { 'HKLM:\SYSTEM\CurrentControlSet\Control\Session Manager\Environment' }
    $entries = @((Get-Item $key).GetValue('Path', '', 'DoNotExpandEnvironmentNames') -split ';' -ne '')
    if ($entries -notcontains $Directory) {
        Set-ItemProperty $key Path -Type ExpandString -Value (($entries + $Directory) -join ';')
        [Environment]::SetEnvironmentVariable('_PICO_INSTALL', $null, $scope)  # This notifies running programs.
    }
}
"installed $program; open a new terminal to use it. Running agents use it after their next restart."
